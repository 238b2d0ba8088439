package nodetest

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/base/dnsalias"
)

// A Host is a simulated Linux machine that runs one node at a time. It is safe for concurrent use.
type Host struct {
	network *Network
	name    string
	root    string // its file system
	kernel  *kernel

	mu       sync.Mutex
	node     *node.Node                             // of the latest Join
	runsOn   *machine.Machine                       // likewise
	zoneOf   func(client netip.Addr) dnsserver.Zone // nil without DNS
	screener machine.Screener
}

func newHost(n *Network, name string, number int) *Host {
	h := &Host{network: n, name: name, root: filepath.Join(n.dir, fmt.Sprint(number)), kernel: newKernel()}
	n.underlay.Host(name) // other hosts can resolve the name from now on
	etc := filepath.Join(h.root, "etc")
	if err := cmp.Or(os.MkdirAll(etc, 0o700), os.WriteFile(filepath.Join(etc, "machine-id"), []byte(name), 0o600)); err != nil {
		n.t.Fatalf("create host %s: %v", name, err)
	}
	h.renewBootID()
	return h
}

func (h *Host) renewBootID() {
	dir := filepath.Join(h.root, "proc/sys/kernel/random")
	if err := cmp.Or(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "boot_id"), []byte(rand.Text()), 0o600)); err != nil {
		h.network.t.Errorf("boot host %s: %v", h.name, err)
	}
}

// Join is like [node.Join], but runs the node on this host. Config.Dir defaults to a directory of the host, and the
// nickname to the host's name. To restart the node, close it or call [Host.Crash], and then call Join again.
//
// Join refuses the same invalid settings as a real host whose kernel supports every mode. It does not
// simulate the modes, though: a simulated host always reports [hostnet.ModeBridge], and has no kernel
// overlays. If you set Settings.Overlays, include "sleeve2" or "sleeve".
func (h *Host) Join(ctx context.Context, c node.Config) (*node.Node, error) {
	c.Dir = h.dir(c)
	tune, settings := c.Tune, new(node.Settings)
	c.Tune = func(s *node.Settings) {
		s.Mesh.Nickname = h.name
		if tune != nil {
			tune(s)
		}
		*settings = *s
	}
	var zoneOf func(netip.Addr) dnsserver.Zone
	var screener machine.Screener
	m := h.newRun(settings)
	m.ServeDNS = func(f func(netip.Addr) dnsserver.Zone, s machine.Screener) { zoneOf, screener = f, s }
	machine.Use(&c, m)
	n, err := node.Join(ctx, c)
	if err == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.node, h.runsOn, h.zoneOf, h.screener = n, m, zoneOf, screener
	}
	return n, err
}

// Reset is like [node.Reset], but acts on this host.
func (h *Host) Reset(ctx context.Context, c node.Config) error {
	c.Dir = h.dir(c)
	machine.Use(&c, h.newRun(new(node.Settings)))
	return node.Reset(ctx, c)
}

func (h *Host) dir(c node.Config) string { return cmp.Or(c.Dir, filepath.Join(h.root, "node")) }

// newRun returns the machine for one run of a node.
func (h *Host) newRun(settings *node.Settings) *machine.Machine {
	m := &machine.Machine{Rules: rules{h.kernel}, Underlay: h.network.underlay.Host(h.name), Root: h.root}
	m.Kernel = nodeKernel{h.kernel, settings, &m.Crashing}
	return m
}

// Machine returns the host's kernel, so that a test can inspect its devices, addresses and routes, or make an
// operation fail:
//
//	host.Machine().FailOnce(hostnettest.OpAttach, syscall.ENOMEM)
//
// The result stays valid across restarts and reboots.
func (h *Host) Machine() *hostnettest.Machine {
	m := new(hostnettest.Machine)
	fakehost.Use(m, h.kernel.fake)
	return m
}

// stop closes the node without an announcement.
func (h *Host) stop() {
	h.mu.Lock()
	n, m := h.node, h.runsOn
	h.mu.Unlock()
	if n != nil {
		m.Crashing.Store(true)
		_ = n.Close() // a test that expects a failure has seen it already
	}
}

// Crash stops the node as if its process were killed. It tells its peers nothing, and they see their connections
// reset. The workloads keep their interfaces and rules. Requests in progress are canceled and undone at once,
// whereas after a real crash the next run undoes them.
func (h *Host) Crash() { h.network.isolated(h.name, h.stop) }

// Reboot is like Crash, but also removes all namespaces, devices and rules. Only the files remain.
func (h *Host) Reboot() {
	h.Crash()
	h.kernel.reboot()
	h.renewBootID()
}

// AddNetNS creates a network namespace, as a runtime does when it starts a container. Use the name as
// node.Request.NetNS. It does nothing if the name exists. After RemoveNetNS, the same name yields a new namespace
// that has nothing in common with its predecessor, except that it may get the same inode number.
func (h *Host) AddNetNS(name string) { h.kernel.fake.AddNetNS(name) }

// RemoveNetNS destroys a namespace and its interfaces, as the kernel does when a container exits.
func (h *Host) RemoveNetNS(name string) { h.kernel.fake.RemoveNetNS(name) }

// Interfaces returns the interfaces in a namespace as the kernel has them, sorted by port name. If netns is empty,
// it returns the TAP devices.
func (h *Host) Interfaces(netns string) []hostnet.Attachment {
	return slices.DeleteFunc(h.kernel.fake.Attachments(netns), func(a hostnet.Attachment) bool { return netns == "" && !a.TAP })
}

// Services returns the rules for services in a namespace: the backends to which each virtual address is translated.
func (h *Host) Services(netns string) map[netip.Addr][]netip.Addr {
	ns, err := h.kernel.fake.Namespace(netns)
	if err != nil {
		return nil
	}

	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()

	var rules map[netip.Addr][]netip.Addr
	for service := range h.kernel.services[ns.Serial].All() {
		if rules == nil {
			rules = map[netip.Addr][]netip.Addr{}
		}
		rules[service.Virtual] = slices.Clone(service.Backends)
	}
	return rules
}

// Resolve returns the sorted addresses that a workload of this host gets from its resolver for a name. The domain
// is optional. The result is empty if the name does not exist for that workload, if the workload has no resolver,
// or if the node is not running. Names outside the overlay come from [Network.SetOutsideName]. If the workload's
// AllowTo list lacks such a name, the node reports it to [node.Hooks.Denied] soon afterwards.
func (h *Host) Resolve(w node.Workload, name string) []netip.Addr {
	h.mu.Lock()
	zoneOf, screener := h.zoneOf, h.screener
	h.mu.Unlock()
	i := slices.IndexFunc(w.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() == w.Resolver.Is4() })
	if zoneOf == nil || i < 0 || !h.kernel.serves(w.Resolver) {
		return nil
	}
	client := w.Addresses[i].Addr()
	name = dnsalias.Canonical(fullName(name), fullName(w.Domain))
	if record, known := h.network.outsideName(name); known {
		return resolveOutside(screener, client, name, record)
	}
	local := name
	if domain := "." + fullName(w.Domain); !strings.HasSuffix(name, domain) {
		local = strings.TrimSuffix(name, ".") + domain
	}
	addrs, exists := zoneOf(client).Lookup(local)
	if !exists && local != name && strings.Count(name, ".") > 1 { // a real client tries it as an outside name
		return resolveOutside(screener, client, name, outsideName{})
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}
