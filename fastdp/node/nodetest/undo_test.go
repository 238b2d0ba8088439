package nodetest_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
)

var errRefused = errors.New("refused")

// guarded is a workload on a host with the spoof guard, and the state to which failed requests must return.
type guarded struct {
	*suite
	web, other node.Workload
	kernel     string
	decide     func(node.Workload) error // the second hook
	seen       node.Workload             // the last state that the first hook has admitted
}

func (s *suite) guarded() *guarded {
	g := &guarded{suite: s, decide: func(node.Workload) error { return nil }}
	s.config.Tune = func(settings *node.Settings) { settings.Host.SpoofGuard = true }
	s.config.Setup = func(n *node.Node) error {
		n.Hook(node.Hooks{Admit: func(_ context.Context, w node.Workload) error { g.seen = w; return nil }})
		n.Hook(node.Hooks{Admit: func(_ context.Context, w node.Workload) error { return g.decide(w) }})
		return nil
	}
	s.join()
	s.create("shop")
	g.other = s.attach(node.Request{ID: "other", Network: "shop", Service: "api"})
	virtual := s.virtual(g.other, "api")
	g.web = s.attach(node.Request{ID: "web", Network: "shop", Names: []string{"web"}})
	s.eventually("the service works", func() bool { return s.reaches(g.web, virtual, g.other) })
	g.kernel = s.state(g.web)
	return g
}

// everything asks for each thing that a repeated request can add.
func (g *guarded) everything() node.Request {
	return node.Request{
		NetNS: g.web.NetNS, Network: "shop", Addresses: []netip.Prefix{netip.PrefixFrom(g.web.Addresses[0].Addr().Next().Next(), 24)},
		Names: []string{"admin"}, Service: "api", Labels: map[string]string{"role": "router"},
		Routes: node.ExitRoutes, DefaultRoute: true, Hairpin: true, Router: true,
	}
}

func (g *guarded) requireUnchanged() {
	g.Helper()
	now, _ := g.node.Workload("web")
	want := g.web
	want.Changed, now.Changed = time.Time{}, time.Time{}
	require.Equal(g, want, now)
	require.Equal(g, g.kernel, g.state(g.web))
	require.Equal(g, addrsOf(g.web), g.Resolve(g.other, "web"))
	require.Empty(g, g.Resolve(g.other, "admin"))
	require.Equal(g, addrsOf(g.other), g.Resolve(g.other, "tasks.api"))
	g.eventually("only the old address is allocated", func() bool { return len(g.node.Parts().IPAM.Lookup("web", netip.Prefix{})) == 1 })
}

func (g *guarded) requireHooksRestored() {
	g.Helper()
	g.seen.Changed = g.web.Changed
	require.Equal(g, g.web, g.seen)
}

func (s *suite) refusedAgain() {
	g := s.guarded()
	g.decide = func(w node.Workload) error {
		if !w.Router {
			return nil
		}
		require.Len(s, w.Addresses, 3)
		require.Equal(s, g.kernel, s.state(g.web), "nothing changes while the hooks decide")
		return errRefused
	}
	_, err := s.node.Attach(s.Context(), g.everything())
	require.ErrorIs(s, err, errRefused)
	require.Len(s, s.node.Parts().IPAM.Lookup("web", netip.Prefix{}), 1)
	g.requireUnchanged()
	g.requireHooksRestored()
	s.join()
	g.requireUnchanged()

	g.decide = func(node.Workload) error { return nil }
	require.True(s, s.attach(g.everything()).Router)
	require.NotEqual(s, g.kernel, s.state(g.web), "the state shows an admitted request")
	require.Contains(s, s.state(g.web), "Hairpin:true")
}

// killedWhileAdmittingAgain restarts the node from a copy of the files that was made while a hook was running. It
// also checks that the kernel was still unchanged then.
func (s *suite) killedWhileAdmittingAgain() {
	g, copied := s.guarded(), s.TempDir()
	g.decide = func(w node.Workload) error {
		if !w.Router {
			return nil
		}
		require.NoError(s, os.CopyFS(copied, os.DirFS(s.config.Dir)))
		require.Equal(s, g.kernel, s.state(g.web))
		return errRefused
	}
	_, err := s.node.Attach(s.Context(), g.everything())
	require.ErrorIs(s, err, errRefused)
	s.config.Dir = copied
	s.join()
	s.eventually("the rules are back", func() bool { return s.state(g.web) == g.kernel })
	g.requireUnchanged()
}

// failedAfterAdmit lets the kernel refuse a request that the hooks have admitted: another interface has the
// default route.
func (s *suite) failedAfterAdmit() {
	g := s.guarded()
	s.attach(node.Request{ID: "uplink", NetNS: g.web.NetNS, Interface: "eth1", DefaultRoute: true})
	g.kernel = s.state(g.web)
	_, err := s.node.Attach(s.Context(), g.everything())
	require.ErrorContains(s, err, "default route")
	g.requireUnchanged()
	g.requireHooksRestored()
}

func (s *suite) refusedUpdate() {
	g := s.guarded()
	g.decide = func(w node.Workload) error {
		if len(w.Addresses) == 1 {
			require.Equal(s, w.Addresses, s.addresses(w), "the hooks cover an address for as long as it is in use")
			return errRefused
		}
		return nil
	}
	err := s.node.Update(s.Context(), "web", func(w *node.Workload) error {
		w.Addresses, w.Names, w.Service, w.Routes = w.Addresses[:1], []string{"admin"}, "api", node.ExitRoutes
		return nil
	})
	require.ErrorIs(s, err, errRefused)
	g.requireHooksRestored()
	s.eventually("the workload is no longer a backend", func() bool { return s.state(g.web) == g.kernel })
	g.requireUnchanged()
}

// refusedExit checks that a refused request leaves the namespace open, unless the namespace was closed before.
func (s *suite) refusedExit() {
	g := s.guarded()
	netns, _ := s.netNS("job")
	request, job := node.Request{ID: "job", NetNS: netns, Network: "shop", Routes: node.ExitRoutes}, node.Workload{NetNS: netns}
	refuse := func(r node.Request) {
		before := s.rules(job)
		g.decide = func(node.Workload) error { return errRefused }
		_, err := s.node.Attach(s.Context(), r)
		require.ErrorIs(s, err, errRefused)
		require.Equal(s, before, s.rules(job))
	}
	refuse(request)

	g.decide = func(node.Workload) error { return nil }
	s.attach(request)
	require.NoError(s, s.node.Detach(s.Context(), "job"))
	refuse(node.Request{ID: "job", NetNS: netns, Network: "shop"})
	closed := s.closed(job)
	_, err := s.node.Attach(s.Context(), request)
	require.ErrorIs(s, err, errRefused)
	require.Equal(s, closed, s.closed(job))
}
