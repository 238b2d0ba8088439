package attach

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/services"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// fakeHost is a host whose ports exist if a test says so. It has only the methods that these tests need.
type fakeHost struct {
	machine.Host

	mu       sync.Mutex
	ports    map[string]bool
	lookups  int
	observer func(string)
	tasks    map[string]func(context.Context) ([]string, error)
}

func (h *fakeHost) Detach(context.Context, string) error { return nil }
func (h *fakeHost) ObserveDevices(f func(string))        { h.observer = f }
func (h *fakeHost) Wake()                                { h.observer("") }
func (h *fakeHost) Public() *hostnet.Host                { return nil }
func (h *fakeHost) WakeTasks()                           {}

func (h *fakeHost) Maintain(name string, task func(context.Context) ([]string, error)) {
	h.tasks[name] = task
}

func (h *fakeHost) Ports() ([]string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.ports)), nil
}

func (h *fakeHost) setPort(name string, exists bool) {
	h.mu.Lock()
	delete(h.ports, name)
	if exists {
		h.ports[name] = true
	}
	h.mu.Unlock()
	h.observer(name)
}

// fakeKernel has the ports of a fakeHost, and otherwise is the real kernel.
type fakeKernel struct {
	machine.Kernel
	host *fakeHost
}

func (k fakeKernel) ReadLinks() (wiring.Links, error) {
	links := wiring.Links{ByName: map[string]device.Link{}}
	ports, err := k.host.Ports()
	for _, name := range ports {
		links.ByName[name] = device.Link{Name: name, Kind: "veth"}
	}
	return links, err
}

func (k fakeKernel) Lookup(name string) (device.Link, error) {
	k.host.mu.Lock()
	defer k.host.mu.Unlock()
	k.host.lookups++
	if !k.host.ports[name] {
		return device.Link{}, device.ErrNoDevice
	}
	return device.Link{Name: name, Kind: "veth"}, nil
}

// idleRules is an engine without any work.
type idleRules struct{ machine.Rules }

func (idleRules) Wait(context.Context, namespace.Identity) error { return nil }
func (idleRules) Run(ctx context.Context) error                  { <-ctx.Done(); return nil }

func running(id, port string) workload.Record {
	return workload.Record{ID: id, Phase: workload.Running, Device: workload.Device{Port: port}}
}

// newManager returns a Manager on a host that has the given ports.
func newManager(t *testing.T, c Config, ports ...string) *Manager {
	host := &fakeHost{ports: map[string]bool{}, tasks: map[string]func(context.Context) ([]string, error){}}
	for _, port := range ports {
		host.ports[port] = true
	}
	c.Host, c.Machine, c.Log = host, machine.Real(), slog.New(slog.DiscardHandler)
	c.Machine.Kernel, c.Machine.Rules = fakeKernel{c.Machine.Kernel, host}, idleRules{}
	c.Rules = rules.New(rules.Config{Machine: c.Machine, Host: host})
	c.HostAddrs, c.Bus = noGateways{}, gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	c.Hooks.Gone = func(workload.Record) {}
	c.Hooks.Admit = func(context.Context, workload.Record) error { return nil }
	if c.Hooks.Linger == nil {
		c.Hooks.Linger = func(workload.Record, time.Time) time.Duration { return 0 }
	}
	if c.Hooks.Check == nil {
		c.Hooks.Check = func(context.Context, workload.Record) error { return nil }
	}
	m, err := New(c)
	require.NoError(t, err)
	m.Maintain()
	return m
}

func (*fakeHost) OpenAccess(gate.SourceConfig) machine.Access { return noAccess{} }

func (*fakeHost) OpenGuests() machine.Guests { return noGuests{} }

// noGuests serves attachments that are not kept.
type noGuests struct{ machine.Guests }

func (noGuests) SetGateways([]guest.Gateway) error { return nil }

// noAccess serves attachments without access rules.
type noAccess struct{ machine.Access }

func (noAccess) Sealed([]string) map[string]bool { return nil }

type noGateways struct{ services.HostAddrs }

func (noGateways) Addresses() []netip.Prefix { return nil }

// runWith runs a Manager in a synctest bubble. It has an attachment with an interface for each ID.
func runWith(t *testing.T, c Config, ids ...string) (*Manager, *fakeHost) {
	var ports []string
	for _, id := range ids {
		c.Known = append(c.Known, running(id, "port-"+id))
		ports = append(ports, "port-"+id)
	}
	m := newManager(t, c, ports...)
	host := m.cfg.Host.(*fakeHost)

	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	time.Sleep(time.Second)
	return m, host
}

// TestMissing checks that the exit of a container is not a fault, but the loss of its interface is.
func TestMissing(t *testing.T) {
	list := []workload.Record{
		{ID: "ended", Device: workload.Device{NetNS: "/proc/0/ns/net", Port: "p1"}},
		{ID: "runs", Device: workload.Device{NetNS: "/proc/self/ns/net", Port: "p2"}},
	}
	require.Equal(t, []string{"runs"}, newManager(t, Config{}).Missing(list, nil))
}

func TestGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const grace, moment = 13 * time.Second, 200 * time.Millisecond
		linger := func(att workload.Record, _ time.Time) time.Duration {
			return map[string]time.Duration{"lingers": time.Minute}[att.ID]
		}
		m, host := runWith(t, Config{Grace: grace, Hooks: Hooks{Linger: linger}}, "exits", "later", "lingers", "returns", "runs")
		after := func(d time.Duration) []string {
			time.Sleep(d)
			return slices.Sorted(slices.Values(m.ids()))
		}
		for _, port := range []string{"port-exits", "port-lingers", "port-returns", "port-of-another-daemon"} {
			host.setPort(port, false)
		}
		time.Sleep(time.Second)
		host.setPort("port-later", false)
		host.setPort("port-returns", true)
		require.Len(t, after(grace-time.Second-moment), 5)
		host.setPort("port-returns", false)
		require.Equal(t, []string{"later", "lingers", "returns", "runs"}, after(2*moment))
		require.Equal(t, []string{"lingers", "returns", "runs"}, after(time.Second))
		require.Equal(t, []string{"lingers", "runs"}, after(grace), "its second grace period has ended")
		require.Equal(t, []string{"runs"}, after(time.Minute-grace))

		synctest.Wait()
		r := m.reconciler
		require.Zero(t, len(r.timers), "nothing is remembered")
		require.Len(t, r.jobs.byID, 1)
	})
}

func TestChangeOfOnePortVisitsOneAttachment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checked := make(chan string, 100)
		check := func(_ context.Context, att workload.Record) error { checked <- att.ID; return nil }
		_, host := runWith(t, Config{Hooks: Hooks{Check: check}}, "a", "b", "c")
		synctest.Wait()
		for len(checked) > 0 { // before the port changes, or this could swallow the resulting check
			<-checked
		}
		during := func(d time.Duration) (ids []string, lookups int) {
			host.mu.Lock()
			host.lookups = 0
			host.mu.Unlock()
			time.Sleep(d)
			synctest.Wait()
			for len(checked) > 0 {
				ids = append(ids, <-checked)
			}
			return ids, host.lookups
		}
		host.setPort("port-b", true)
		ids, _ := during(time.Second)
		require.Equal(t, []string{"b"}, ids)
		ids, lookups := during(10 * time.Second)
		require.ElementsMatch(t, []string{"a", "b", "c"}, ids, "a sweep")
		require.Zero(t, lookups, "a sweep makes no request for each port")
	})
}

// TestFullDisk checks that a container that cannot be released is reported, and does not delay the other containers.
func TestFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir()))
		require.NoError(t, err)
		var checks atomic.Int32
		check := func(context.Context, workload.Record) error { checks.Add(1); return nil }
		m, host := runWith(t, Config{Store: s, Hooks: Hooks{Check: check}}, "ended", "runs")
		require.NoError(t, s.Close()) // no write succeeds
		host.setPort("port-ended", false)
		time.Sleep(time.Minute + 5*time.Second)
		require.LessOrEqual(t, checks.Load(), int32(8), "the retries do not check the other container")
		_, err = host.tasks["ended containers"](t.Context())
		require.ErrorContains(t, err, "release container ended")
		_, known := m.Get("ended")
		require.True(t, known, "the next pass tries again")

		checks.Store(0)
		host.setPort("port-runs", true)
		time.Sleep(100 * time.Millisecond)
		require.EqualValues(t, 1, checks.Load())
	})
}
