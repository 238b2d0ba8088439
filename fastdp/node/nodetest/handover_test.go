package nodetest_test

import (
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// A spiedHost is a node whose requests about connections and access rules a test can see.
type spiedHost struct {
	*node.Node
	attachments *attach.Manager

	mu          sync.Mutex
	connections []machine.Connection // in conntrack
	onChange    func(gate.Change) error
}

func startSpied(t *testing.T, host *nodetest.Host, peers ...string) *spiedHost {
	h := &spiedHost{onChange: func(gate.Change) error { return nil }}
	config := node.Config{Password: "secret", Peers: peers}
	config.Ext = nodeext.Options{
		Prefix: nodeext.Prefix(t.TempDir() + "/"),
		Built:  func(n nodeext.Node) { h.attachments = n.Endpoints.(attach.Endpoints).Manager },
	}

	var err error
	h.Node, err = host.JoinWrapped(t.Context(), config, func(k machine.Kernel) machine.Kernel { return spiedKernel{k, h} })
	require.NoError(t, err)
	t.Cleanup(func() { _ = h.Close() })
	return h
}

func (h *spiedHost) watchRules(onChange func(gate.Change) error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.onChange = onChange
}

func (h *spiedHost) change(c gate.Change) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.onChange(c)
}

func (h *spiedHost) track(list ...machine.Connection) (all []machine.Connection) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.connections = append(h.connections, list...)
	return slices.Clone(h.connections)
}

type spiedKernel struct {
	machine.Kernel
	host *spiedHost
}

func (k spiedKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	bridge, err := k.Kernel.OpenHost(c)
	if err != nil {
		return nil, err
	}
	return spiedBridge{bridge, k.host}, nil
}

type spiedBridge struct {
	machine.Host
	host *spiedHost
}

func (b spiedBridge) OpenGuests() machine.Guests {
	return spiedGuests{b.Host.OpenGuests(), b.host}
}

func (b spiedBridge) OpenAccess(c gate.SourceConfig) machine.Access {
	return spiedAccess{b.Host.OpenAccess(c), b.host}
}

type spiedGuests struct {
	machine.Guests
	host *spiedHost
}

func (g spiedGuests) Connections([]netip.Addr) ([]machine.Connection, error) {
	return g.host.track(), nil
}

func (g spiedGuests) AdoptConnections(_ []netip.Addr, list []machine.Connection) error {
	g.host.track(list...)
	return nil
}

type spiedAccess struct {
	machine.Access
	host *spiedHost
}

func (a spiedAccess) Stage(c gate.Change) {
	_ = a.host.change(c) // staging cannot fail
	a.Access.Stage(c)
}

func (a spiedAccess) Apply(c gate.Change) error {
	if err := a.host.change(c); err != nil {
		return err
	}
	return a.Access.Apply(c)
}

// The rules accept every packet of a connection that conntrack knows.
func TestMovedConnectionsMustPassLists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		hosts.Host("b")
		a := startSpied(t, hosts.Host("a"), "b")
		b := startSpied(t, hosts.Host("b"), "a")
		time.Sleep(10 * time.Second)

		vm, err := a.Attach(t.Context(), node.Request{
			ID: "vm", TAP: true, Movable: true, AllowFrom: mustParse(t, "192.0.2.1:80"), AllowTo: mustParse(t, "192.0.2.1:443"),
		})
		require.NoError(t, err)
		require.True(t, b.attachments.Directory.Get("vm").Live(), "the record already survives the loss of its host")

		own, far := vm.Addresses[0].Addr(), netip.MustParseAddr("192.0.2.1")
		connection := func(client, server netip.Addr, port uint16) machine.Connection {
			return machine.Connection{Protocol: allow.TCP, Client: netip.AddrPortFrom(client, 40000), Server: netip.AddrPortFrom(server, port)}
		}
		allowed := []machine.Connection{connection(far, own, 80), connection(own, far, 443)}
		a.track(allowed...)
		a.track(connection(far, own, 22), connection(own, far, 22), connection(far, own.Next(), 80))

		_, err = b.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Incoming: true})
		require.NoError(t, err)
		require.Equal(t, allowed, b.track())
	})
}

// A host that is being emptied is busy, so it may miss the first request after a guest has arrived elsewhere.
func TestConnectionsFollowFromSlowHost(t *testing.T) {
	const delay = 20 * time.Second

	for name, hinder := range map[string]func(*testing.T, *nodetest.Network, *spiedHost){
		"busy": func(t *testing.T, _ *nodetest.Network, source *spiedHost) {
			unlock, err := source.attachments.Lock(t.Context(), "vm")
			require.NoError(t, err)
			time.AfterFunc(delay, unlock)
		},
		"cut off": func(_ *testing.T, hosts *nodetest.Network, _ *spiedHost) {
			hosts.Cut("a", "b")
			time.AfterFunc(delay, func() { hosts.Heal("a", "b") })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				hosts := nodetest.NewNetwork(t, time.Millisecond)
				target := hosts.Host("b")
				a := startSpied(t, hosts.Host("a"), "b")
				b := startSpied(t, target, "a")
				time.Sleep(10 * time.Second)

				_, err := a.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Movable: true})
				require.NoError(t, err)
				vm, err := b.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Incoming: true})
				require.NoError(t, err)

				opened := a.track(machine.Connection{
					Protocol: allow.TCP,
					Client:   netip.MustParseAddrPort("192.0.2.1:40000"),
					Server:   netip.AddrPortFrom(vm.Addresses[0].Addr(), 80),
				})
				hinder(t, hosts, a)
				target.StartGuest(vm)

				time.Sleep(2 * delay)
				require.Equal(t, opened, b.track())
			})
		})
	}
}

// startWithGuest starts the hosts a and b, and attaches the movable guest "vm" to a.
func startWithGuest(t *testing.T, hosts *nodetest.Network) (a, b *spiedHost, vm node.Workload) {
	a = startSpied(t, hosts.Host("a"), "b")
	b = startSpied(t, hosts.Host("b"), "a")
	time.Sleep(10 * time.Second)

	vm, err := a.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Movable: true})
	require.NoError(t, err)
	return a, b, vm
}

func TestIncomingGuestWaitsForBusyHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, vm := startWithGuest(t, nodetest.NewNetwork(t, time.Millisecond))

		unlock, err := a.attachments.Lock(t.Context(), "vm")
		require.NoError(t, err)
		time.AfterFunc(20*time.Second, unlock)

		incoming, err := b.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Incoming: true})
		require.NoError(t, err)
		require.Equal(t, vm.Addresses, incoming.Addresses)
	})
}

func TestIncomingGuestGivesUpOnLostHost(t *testing.T) {
	for name, c := range map[string]struct{ lostFor, longest time.Duration }{
		"just lost": {0, 70 * time.Second},
		"long lost": {5 * time.Minute, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				hosts := nodetest.NewNetwork(t, time.Millisecond)
				_, b, _ := startWithGuest(t, hosts)

				hosts.Cut("a", "b")
				time.Sleep(c.lostFor)

				began := time.Now()
				_, err := b.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Incoming: true})
				require.ErrorIs(t, err, node.ErrElsewhere)
				require.Less(t, time.Since(began), c.longest)
			})
		})
	}
}

func TestRulesLastLongerThanInterface(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, 0).Host("a")
		a := startSpied(t, host)
		host.AddNetNS("web")

		// Each entry says whether the port has become restricted, and how many interfaces there were.
		type step struct {
			restricted bool
			interfaces int
		}
		var steps []step
		a.watchRules(func(c gate.Change) error {
			for _, port := range c.Ports {
				steps = append(steps, step{port.Received, len(host.Interfaces("web"))})
			}
			return nil
		})

		_, err := a.Attach(t.Context(), node.Request{ID: "web", NetNS: "web", AllowFrom: mustParse(t, "none")})
		require.NoError(t, err)
		require.NoError(t, a.Detach(t.Context(), "web"))
		synctest.Wait()
		require.Equal(t, step{restricted: true}, steps[0])
		require.Equal(t, step{restricted: false}, steps[len(steps)-1])
	})
}

func TestRequestFailsIfRulesCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, 0).Host("a")
		a := startSpied(t, host)
		for _, r := range []node.Request{{ID: "db", AllowFrom: mustParse(t, "web")}, {ID: "web", Names: []string{"web"}}} {
			r.TAP = true
			_, err := a.Attach(t.Context(), r)
			require.NoError(t, err)
		}

		// The workload would keep its access to db after it has given up the name.
		a.watchRules(func(gate.Change) error { return syscall.ENOMEM })
		err := a.Update(t.Context(), "web", func(w *node.Workload) error {
			w.Names = nil
			return nil
		})
		require.ErrorIs(t, err, syscall.ENOMEM)
	})
}
