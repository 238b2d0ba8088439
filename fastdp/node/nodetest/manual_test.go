package nodetest_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// This file has the code of docs/guides/node.md, and the tests that run it.

func TestNameSurvivesCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		a, b := hosts.Host("a"), hosts.Host("b")
		join := func(h *nodetest.Host, peers ...string) *node.Node {
			n, err := h.Join(t.Context(), node.Config{Password: "secret", Peers: peers})
			require.NoError(t, err)
			return n
		}
		first, second := join(a), join(b, "a")

		a.AddNetNS("web")
		web, err := first.Attach(t.Context(), node.Request{NetNS: "web"})
		require.NoError(t, err)
		b.AddNetNS("db")
		db, err := second.Attach(t.Context(), node.Request{NetNS: "db", Names: []string{"db"}})
		require.NoError(t, err)

		b.Crash()
		join(b, "a")
		time.Sleep(time.Second)
		require.Equal(t, []netip.Addr{db.Addresses[0].Addr()}, a.Resolve(web, "db"))
	})
}

func startBackend(ctx context.Context, n *node.Node, netns string, start func(node.Workload) error) error {
	w, err := n.Attach(ctx, node.Request{NetNS: netns, Service: "web", Health: node.NotReady})
	if err != nil {
		return err
	}

	if err := start(w); err != nil {
		return errors.Join(err, n.Detach(ctx, w.ID))
	}

	return n.Update(ctx, w.ID, func(w *node.Workload) error {
		w.Health = "" // ready
		return nil
	})
}

func TestManualBackend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, time.Millisecond).Host("a")
		n, err := host.Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)
		host.AddNetNS("web1")
		first, err := n.Attach(t.Context(), node.Request{NetNS: "web1", Service: "web"})
		require.NoError(t, err)
		backends := func() []netip.Addr {
			time.Sleep(time.Second) // simulated; the node updates its rules in the background
			virtual := host.Resolve(first, "web")
			require.Len(t, virtual, 1)
			return host.Services("web1")[virtual[0]]
		}

		host.AddNetNS("web2")
		errStart := errors.New("cannot start")
		err = startBackend(t.Context(), n, "web2", func(node.Workload) error { return errStart })
		require.ErrorIs(t, err, errStart)
		require.Empty(t, host.Interfaces("web2"))

		err = startBackend(t.Context(), n, "web2", func(node.Workload) error {
			require.Len(t, backends(), 1)
			return nil
		})
		require.NoError(t, err)
		require.Len(t, backends(), 2)
	})
}

func configure(config *node.Config) {
	config.Tune = func(s *node.Settings) {
		s.Host.MTU = 8900 // for an underlay with jumbo frames
	}
	config.Setup = func(n *node.Node) error {
		n.Hook(node.Hooks{Admit: func(_ context.Context, w node.Workload) error {
			if w.Labels["owner"] == "" {
				return errors.New("workload has no owner")
			}
			return nil
		}})
		return nil
	}
}

func TestManualHook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, time.Millisecond).Host("a")
		config := node.Config{Password: "secret"}
		configure(&config)
		n, err := host.Join(t.Context(), config)
		require.NoError(t, err)

		host.AddNetNS("web")
		_, err = n.Attach(t.Context(), node.Request{NetNS: "web"})
		require.ErrorContains(t, err, "workload has no owner")
		require.Empty(t, host.Interfaces("web"))

		w, err := n.Attach(t.Context(), node.Request{NetNS: "web", Labels: map[string]string{"owner": "anna"}})
		require.NoError(t, err)
		require.Equal(t, 8900, w.MTU)
	})
}

func inheritHandover(config *node.Config) {
	syscall.CloseOnExec(3) // so that the daemon's own children do not hold the ports
	config.Handover = os.NewFile(3, "handover")
}

// The function would take over a descriptor of the test process, so it is only compiled.
var _ = inheritHandover

func leave(ctx context.Context, n *node.Node) error {
	for _, w := range n.Workloads() {
		if err := n.Detach(ctx, w.ID); err != nil {
			return err
		}
	}
	if err := n.Leave(ctx); err != nil {
		return err
	}
	return n.Close()
}

func TestManualLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		a, b := hosts.Host("a"), hosts.Host("b")
		staying, err := a.Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)
		leaving, err := b.Join(t.Context(), node.Config{Password: "secret", Peers: []string{"a"}})
		require.NoError(t, err)
		b.AddNetNS("db")
		db, err := leaving.Attach(t.Context(), node.Request{NetNS: "db"})
		require.NoError(t, err)

		require.NoError(t, leave(t.Context(), leaving))

		// Without Leave, the claim would have to wait a day for the address.
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		a.AddNetNS("db")
		_, err = staying.Attach(ctx, node.Request{NetNS: "db", Addresses: db.Addresses})
		require.NoError(t, err)
	})
}

// TestManual checks that the guide's functions are the functions of this file and of node's example.
// Package examples/readme also builds the guide's complete files, with their imports.
func TestManual(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		return string(text)
	}
	source := strings.Replace(read("../example_test.go"), "func Example", "func main", 1) + read("manual_test.go")

	// A block in a numbered step is indented by three spaces.
	guide := strings.ReplaceAll(read("../../../docs/guides/node.md"), "\n   ", "\n")
	blocks := strings.Split(guide, "```go\n")[1:]
	require.Len(t, blocks, 7)

	for _, block := range blocks {
		code, _, _ := strings.Cut(block, "```")
		if strings.Contains(code, "handover.New") { // the supervisor exists only in the guide
			continue
		}
		if _, functions, hasImports := strings.Cut(code, "\n)\n\n"); hasImports {
			code = functions
		}
		require.Contains(t, source, code)
	}
}
