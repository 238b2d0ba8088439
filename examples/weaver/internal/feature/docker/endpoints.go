package docker

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// endpointState holds the state of an endpoint between Docker's calls. It is not stored.
type endpointState struct {
	addr      netip.Addr
	joining   bool             // Configured has work to do
	netns     string           // the path of Docker's sandbox
	mac       net.HardwareAddr // if not nil, it has to replace the MAC address that Docker gives to the interface
	multicast multicastClaim
	hostsFile string   // the container's /etc/hosts, if the daemon has corrected it
	ignored   []string // warnings about the endpoint's options
}

// endpointTable holds the states of the endpoints, by port. It is safe for concurrent use.
type endpointTable struct {
	mu     sync.Mutex
	byPort map[string]endpointState
}

func (t *endpointTable) get(port string) endpointState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byPort[port]
}

func (t *endpointTable) add(port string, e endpointState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byPort[port] = e
}

// update changes the state of an endpoint, unless the endpoint has been removed.
func (t *endpointTable) update(port string, f func(*endpointState)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, known := t.byPort[port]; known {
		f(&e)
		t.byPort[port] = e
	}
}

func (t *endpointTable) remove(port string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byPort, port)
}

// claimsIn returns the unsettled multicast claims of a container's endpoints.
func (t *endpointTable) claimsIn(netns string) (list []multicastClaim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.byPort {
		if e.netns == netns && e.multicast.bits > 0 {
			list = append(list, e.multicast)
		}
	}
	return list
}

func (t *endpointTable) warnings() (list []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.byPort {
		list = append(list, e.ignored...)
	}
	slices.Sort(list)
	return list
}

// loadEndpoints returns a table with the endpoints of the daemon's previous run.
func loadEndpoints(attachments []api.Attachment) *endpointTable {
	t := &endpointTable{byPort: map[string]endpointState{}}
	for _, att := range attachments {
		addr, err := netip.ParseAddr(att.ID)
		if err != nil {
			continue
		}
		e := endpointState{netns: att.NetNS}
		if att.Network != "" && addr.Is4() && att.Container == "" { // the previous run may have stopped before it replaced the MAC address
			e.mac = netmac.For(addr)
		}
		t.byPort[att.Port] = e
	}
	return t
}

// replaceMAC gives an endpoint's interface its own MAC address, if Docker was told to set another member's
// address. Until then, the port's filters drop the interface's frames.
func (n *network) replaceMAC(port string) error {
	e := n.endpoints.get(port)
	if e.mac == nil {
		return nil
	}
	if err := device.ReplaceMAC(e.netns, port, e.mac); err != nil {
		return err
	}
	n.endpoints.update(port, func(e *endpointState) { e.mac = nil })
	return nil
}

// awaitInterface replaces the MAC address of an endpoint in a namespace that does not exist yet. Before version 28,
// Docker does not call the driver again after it has configured such an interface.
func (n *network) awaitInterface(port, netns string) {
	if n.endpoints.get(port).mac != nil && namespace.Gone(netns) {
		_ = n.poll(func() bool { return n.replaceMAC(port) == nil }) // Describe tries again
	}
}

// Configured implements [plugin.Network]. Since version 28, Docker calls it after it has
// configured the interface, and before the container's first process starts.
func (n *network) Configured(endpoint string) {
	port := plugin.HostPort(endpoint)
	e := n.endpoints.get(port)
	if !e.joining || e.netns == "" || namespace.Gone(e.netns) {
		return
	}
	_ = n.replaceMAC(port) // Describe tries again
	hostsFile, err := n.hostsFiles.unmap(e.addr)
	if err != nil {
		n.core.Log().Warn("container's /etc/hosts not corrected", "addr", e.addr, "err", err)
	}
	n.endpoints.update(port, func(e *endpointState) { e.joining, e.hostsFile = false, hostsFile })
}

// forgetEndpoint is called when Docker has removed an endpoint from its container.
func (n *network) forgetEndpoint(port string) {
	if e := n.endpoints.get(port); e.hostsFile != "" {
		_ = removeHostsEntry(e.hostsFile, e.addr) // the container may have been removed
	}
	n.endpoints.remove(port)
}

// ContainerRunning is called by the watcher.
func (n *network) ContainerRunning(ctx context.Context, c container.InspectResponse) {
	n.access.ContainerRunning(ctx, c)
	var addrs []netip.Prefix
	for name, settings := range c.NetworkSettings.Networks {
		port := plugin.HostPort(settings.EndpointID)
		id, ours := n.core.Ext().Endpoints.OfPort(port)
		if att, _ := n.core.Attachments().Get(id); ours && att.Port == port {
			addrs = append(addrs, att.Addresses...)
			n.checkOptions(port, c, name)
		}
	}
	if len(addrs) > 0 { // otherwise the container has just exited, or was never on our networks
		n.leases.running(c, addrs)
	}
}

// StoppedContainerChanged is called by the watcher.
func (n *network) StoppedContainerChanged(c container.InspectResponse) { n.leases.updatePolicy(c) }

// checkOptions reports the options of a container's endpoint that have no effect.
func (n *network) checkOptions(port string, c container.InspectResponse, network string) {
	options, name := c.NetworkSettings.Networks[network].DriverOpts, strings.TrimPrefix(c.Name, "/")
	labelled, err := exemption.DockerLabels.Parse(c.Config.Labels)
	misplaced := err != nil || !labelled.IsZero()
	if len(options) == 0 && !misplaced {
		return
	}
	iface, err := device.ContainerInterface(c.NetworkSettings.SandboxKey, port)
	if err != nil { // the container has exited
		return
	}

	texts := driveropt.IgnoredOfEndpoint(options, iface)
	declared, _ := exemption.DockerOptions.Parse(options) // the driver has accepted them
	if misplaced && declared.IsZero() {
		texts = append(texts, "the labels "+exemption.RouterKey+" and "+exemption.AllowAddressKey+
			" have no effect, because an image could set them; pass them as driver options of the container's endpoint")
	}

	var ignored []string
	for _, text := range texts {
		ignored = append(ignored, fmt.Sprintf("container %s on Docker network %s: %s", name, network, text))
	}
	if len(ignored) > 0 && len(n.endpoints.get(port).ignored) == 0 {
		n.core.Log().Warn("Docker endpoint options ignored", "container", name, "reason", strings.Join(ignored, "; "))
	}
	n.endpoints.update(port, func(e *endpointState) { e.ignored = ignored })
}

// ContainersListed is called by the watcher.
func (n *network) ContainersListed(all []container.Summary) {
	if n.starter != nil {
		n.starter.stops.beginSession()
	}
	n.access.ContainersListed(all)
	exists := map[string]bool{}
	for _, c := range all {
		exists[c.ID] = true
	}
	n.leases.removed(func(id string) bool { return !exists[id] })
}

// ContainerEvent is called by the watcher.
func (n *network) ContainerEvent(id string, action events.Action) {
	if n.starter != nil {
		n.starter.noteEvent(id, action)
	}
}

// CallFailed is called by the plugin, and returns the error for Docker.
func (n *network) CallFailed(err error) error { return n.starter.noteDriverError(err) }

// ContainerRemoved is called by the watcher.
func (n *network) ContainerRemoved(id string) {
	n.access.ContainerRemoved(id)
	n.leases.removed(func(other string) bool { return other == id })
}
