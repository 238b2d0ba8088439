package nodetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// These values are the same as on a real host.
const (
	maxTAPMTU      = 65535 - overlay.HeaderLen // a larger MTU is reduced to this value
	repairInterval = 10 * time.Second
)

// bridge stands in for a [hostnet.Host] during one run of a node.
type bridge struct {
	*hostnettest.Fake
	kernel *kernel
	port   *idlePort
	tasks  []task

	mu     sync.Mutex
	status hostnet.Status
}

type task struct {
	name string
	run  func(context.Context) ([]string, error)
}

// nodeKernel is the kernel as one run of a node sees it.
type nodeKernel struct {
	*kernel
	settings *node.Settings // as edited by Config.Tune
}

// validate runs the checks of the parts that a real host has and a simulated host lacks. Their
// constructors touch neither the kernel nor the network.
func (k nodeKernel) validate(c hostnet.Config) error {
	if err := c.Validate(); err != nil {
		return err
	}
	if c.Bridge == "lo" {
		return fmt.Errorf("bridge %s: %w", c.Bridge, device.ErrWrongKind)
	}
	if c.Mode == hostnet.ModeBridge || c.Mode == "" && c.NoTAP {
		return nil // no datapath is used
	}
	if sc := k.settings.Shortcut; !k.settings.NoShortcut && (c.Mode == "" || c.Mode == hostnet.ModeBridgedVXLAN) {
		sc.Subnets = func() []netip.Prefix { return nil }
		if _, err := shortcut.New(sc); err != nil {
			return err
		}
	}
	dc := k.settings.Datapath
	dc.Self, dc.Forwarder, dc.MTU = c.Peer.Name, vswitch.NewForwarder(c.Peer.Name), min(c.MTU, maxTAPMTU)
	_, err := fastdp.New(dc)
	return err
}

func (k nodeKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	c.MTU = cmp.Or(c.MTU, k.bridge.MTU, fastdp.DefaultMTU)
	if err := k.validate(c); err != nil {
		return nil, err
	}
	adopted, mac := k.bridge.Name != "", c.Peer.Name.Bytes()
	k.bridge = device.Link{Name: c.Bridge, Kind: "bridge", MAC: mac[:], MTU: c.MTU, Up: true}
	clear(k.suspended) // a real Host brings up all ports unless they are suspended again
	k.running, k.fake.Networks = true, c.Networks
	return &bridge{
		Fake: k.fake, kernel: k.kernel, port: &idlePort{mtu: k.bridge.MTU, closed: make(chan struct{})},
		status: hostnet.Status{Bridge: c.Bridge, Mode: hostnet.ModeBridge, MTU: k.bridge.MTU, Adopted: adopted, Port: "simulated"},
	}, nil
}

func (*bridge) DHCP() *dhcp.Server    { return nil }
func (*bridge) Public() *hostnet.Host { return nil }

func (b *bridge) Close() error {
	b.kernel.mu.Lock()
	defer b.kernel.mu.Unlock()
	b.kernel.running, b.kernel.observer = false, nil
	return b.port.Close()
}

func (b *bridge) Attach(ctx context.Context, a hostnet.Attachment) (net.HardwareAddr, error) {
	if _, exists := b.kernel.ports()[a.Port]; exists && b.kernel.isSuspended(a.Port) {
		return nil, fmt.Errorf("attach %s: the port is suspended; detach it first", a.Port)
	}

	defer b.kernel.deviceChanged(a.Port)
	return b.Fake.Attach(ctx, a)
}

func (b *bridge) Detach(ctx context.Context, port string) error {
	defer b.kernel.deviceChanged(port)
	b.kernel.seal(port, false)
	b.kernel.removeGuest(port)
	return errors.Join(b.Suspend(port, false), b.Fake.Detach(ctx, port))
}

// CheckExisting assumes that a hypervisor has created a TAP device for every name that no other port has.
func (b *bridge) CheckExisting(port string) error {
	if a, attached := b.kernel.ports()[port]; attached && !a.Existing {
		return fmt.Errorf("attach TAP device %s: %w", port, hostnet.ErrAttached)
	}
	return nil
}

func (b *bridge) Release(ctx context.Context, port string) error { return b.Detach(ctx, port) }

func (b *bridge) Suspend(port string, suspended bool) error {
	b.kernel.mu.Lock()
	defer b.kernel.mu.Unlock()

	delete(b.kernel.suspended, port)
	if suspended {
		b.kernel.suspended[port] = true
	}
	return nil
}

func (k *kernel) isSuspended(port string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.suspended[port]
}

func (b *bridge) Prepare(context.Context, hostnet.Attachment) (net.HardwareAddr, error) {
	return nil, fmt.Errorf("prepare an interface on a simulated host: %w", errors.ErrUnsupported)
}

func (b *bridge) ObserveDevices(changed func(name string)) {
	b.kernel.mu.Lock()
	defer b.kernel.mu.Unlock()
	b.kernel.observer = changed
}

func (b *bridge) TrackAddresses() func() (map[string][]netip.Prefix, error) {
	known := map[string][]netip.Prefix{}
	return func() (map[string][]netip.Prefix, error) {
		list, err := b.kernel.Containers("", func(string) bool { return false })
		now, changes := map[string][]netip.Prefix{}, map[string][]netip.Prefix{}
		for _, c := range list {
			now[c.Port] = c.Addresses
		}
		for _, ports := range []map[string][]netip.Prefix{known, now} {
			for port := range ports {
				if !slices.Equal(known[port], now[port]) {
					changes[port] = now[port]
				}
			}
		}
		known = now
		return changes, err
	}
}

func (b *bridge) Expose(e hostnet.Exposure) error {
	b.kernel.mu.Lock()
	changed := !slices.Equal(b.kernel.exposed, e.Addresses)
	b.kernel.exposed, b.kernel.restricted = slices.Clone(e.Addresses), e.Restrictions
	b.kernel.mu.Unlock()
	if changed {
		b.Wake()
	}
	return nil
}

// AddWorkload does nothing, because a simulated host forwards no packets.
func (*bridge) AddWorkload(netip.Addr) {}

// ExposeNetwork equals JoinNetwork, because simulated workloads send no packets.
func (b *bridge) ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	return b.JoinNetwork(ctx, network, addrs)
}

func (b *bridge) JoinNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	port, iface = netmac.HostNames(network)
	_, err = b.Attach(ctx, hostnet.Attachment{Port: port, NetNS: hostNetNS, Interface: iface, Addresses: addrs, Network: network, Router: true})
	return port, iface, err
}

func (b *bridge) Network(port string) netip.Prefix { return b.kernel.ports()[port].Network }
func (b *bridge) Port() overlay.Port               { return b.port }
func (b *bridge) ObserveClaim(vswitch.Claim)       {}
func (b *bridge) Wake()                            { b.kernel.deviceChanged("") }
func (b *bridge) RevertOnClose()                   {} // the fake kernel has no devices that depend on the mode
func (b *bridge) WakeTasks()                       { chans.Wake(b.kernel.changed) }

func (*bridge) Configure(overlay.Local, *vswitch.SwitchConfig) error { return nil }
func (*bridge) OpenESP() (ipsec.Kernel, error)                       { return nil, errors.ErrUnsupported }

func (b *bridge) NewDatapath(fastdp.Config) (*fastdp.Datapath, error) {
	return nil, errors.ErrUnsupported
}

func (b *bridge) Maintain(name string, run func(context.Context) ([]string, error)) {
	b.tasks = append(b.tasks, task{name, run})
}

func (b *bridge) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		var faults []string
		for _, t := range b.tasks {
			if _, err := t.run(ctx); err != nil {
				faults = append(faults, t.name+": "+err.Error())
			}
		}
		b.mu.Lock()
		b.status.Faults = faults
		b.mu.Unlock()
		select {
		case <-b.kernel.changed:
		case <-time.After(repairInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

func (b *bridge) Status() hostnet.Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	st := b.status
	st.Faults = slices.Clone(st.Faults)
	return st
}

// FirewallTrouble returns nil, because a simulated host has no firewall.
func (b *bridge) FirewallTrouble() []firewall.Trouble { return nil }

// idlePort is an [overlay.Port] without traffic.
type idlePort struct {
	mtu     int
	closed  chan struct{}
	closing sync.Once
}

func (*idlePort) Name() string         { return "simulated" }
func (*idlePort) Write([][]byte) error { return nil }
func (p *idlePort) MTU() int           { return p.mtu }

func (p *idlePort) Read([][]byte, []int) (int, error) {
	<-p.closed
	return 0, net.ErrClosed
}

func (p *idlePort) Close() error {
	p.closing.Do(func() { close(p.closed) })
	return nil
}
