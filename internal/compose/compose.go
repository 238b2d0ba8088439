// Package compose wires the engines that every peer needs: sleeve, the switch, the mesh, the address
// allocators, the registry of networks and the DNS table. Packages station and node add what differs
// between a program and a host. It must import neither netlink nor the TCP/IP stack.
package compose

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/compose/distance"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/portmap"
)

// ErrNoOverlay is the error of [Build] if Config.Offer leaves no overlay that can carry frames.
var ErrNoOverlay = errors.New("none of the offered overlays is available")

// Config configures the engines. Build sets the fields that connect one engine to another, and the loggers.
type Config struct {
	Self        peer.Name
	Sockets     *Sockets
	Uplinks     sleeve.Uplinks // ignored on a simulated host
	PortMapping bool           // likewise
	UplinkRate  int64          // as in sleeve.Config
	PreferNear  bool           // clients use the nearest backends, and names list their nearest addresses first
	Offer       []string       // the names of the overlays to offer; empty means all

	Switch   vswitch.SwitchConfig // its Overlays are preferred to sleeve
	Mesh     mesh.Config
	IPAM     ipam.Config       // IPv4 addresses are allocated only if Universe is valid
	IPAM6    *ipam.BlockConfig // nil without IPv6
	Networks network.Config
	Names    dns.Config
	Log      *slog.Logger
}

// Engines are the wired engines of one peer.
type Engines struct {
	Sleeve   *sleeve.Overlay
	Mapper   *portmap.Mapper // nil without Config.PortMapping
	Switch   *vswitch.Switch
	Router   *mesh.Router
	IPAM     *ipam.Allocator      // nil without IPv4
	IPAM6    *ipam.BlockAllocator // nil without IPv6
	Networks *network.Registry    // nil without IPv4
	Names    *dns.Table

	Distances *distance.Meter // nil without Config.PreferNear

	groups        membershipState
	groupsChanged chan struct{} // wakes followGroups

	reclaimAfter time.Duration // as in ipam.Config, but never zero
	leaf         *leafNetworks // nil unless the peer is a leaf with IPv4

	backends atomic.Pointer[map[netip.Addr]peer.Name] // see Backends
}

// Build creates the engines without starting them.
func Build(c Config) (*Engines, error) {
	e := &Engines{reclaimAfter: cmp.Or(c.IPAM.ReclaimAfter, ipam.DefaultReclaimAfter)}
	for _, step := range []func(Config) error{e.buildSwitch, e.buildMesh, e.buildAllocators, e.buildRegistries} {
		if err := step(c); err != nil {
			_ = e.Networks.Close() // the allocators stay open, because their Close would write to their stores
			return nil, err
		}
	}
	return e, nil
}

func (e *Engines) buildSwitch(c Config) (err error) {
	if c.Sockets.host != nil {
		c.Uplinks, c.PortMapping = nil, false
	}
	e.Sleeve, err = sleeve.New(sleeve.Config{Self: c.Self, Socket: c.Sockets.UDP, Uplinks: c.Uplinks, UplinkRate: c.UplinkRate, Log: c.Log})
	if err != nil {
		return err
	}
	if c.PortMapping {
		if e.Mapper, err = portmap.New(portmap.Config{Port: e.Sleeve.MeshPort(), Changed: e.Sleeve.SetMappedAddrs, Log: c.Log}); err != nil {
			return err
		}
	}
	s := c.Switch
	s.Overlays = slices.Concat(s.Overlays, e.Sleeve.Overlays(), []overlay.Overlay{tcp.New()})
	if len(c.Offer) > 0 {
		s.Overlays = slices.DeleteFunc(s.Overlays, func(o overlay.Overlay) bool { return !slices.Contains(c.Offer, o.Name()) })
	}
	for _, name := range c.Offer {
		if !slices.ContainsFunc(s.Overlays, func(o overlay.Overlay) bool { return o.Name() == name }) {
			c.Log.Warn("overlay is unknown or not available on this host", "overlay", name)
		}
	}
	if len(s.Overlays) == 0 || s.Overlays[0].Name() == tcp.Name { // tcp only stands in for other overlays
		return ErrNoOverlay
	}
	s.Self, s.Log = c.Self, c.Log
	s.Announce = func(m vswitch.Memberships) {
		e.groups.Change(func(vswitch.Memberships) vswitch.Memberships { return m })
	}
	e.Switch, err = vswitch.NewSwitch(s)
	return err
}

func (e *Engines) buildMesh(c Config) (err error) {
	m := c.Mesh
	m.Name, m.Listener, m.Switch, m.Log = c.Self, c.Sockets.TCP, e.Switch, c.Log
	if host := c.Sockets.host; host != nil {
		m.Network = host.TCP
		m.ViaOverlay, m.BackupSources = nil, nil // they describe the real host
	}
	if e.Router, err = mesh.New(m); err != nil {
		return err
	}
	e.groupsChanged = make(chan struct{}, 1)
	changed := func(vswitch.Memberships) { chans.Wake(e.groupsChanged) }

	// Memberships only save copies, and protect nothing, so a leaf may learn of them late.
	e.groups, err = gossip.NewState(e.Router, vswitch.MulticastChannel, nil, vswitch.ParseMemberships, changed, gossip.Deferrable())
	return err
}

// buildAllocators needs no stores. A station's address ends with its process, and a node that keeps no
// files adopts the addresses of its running workloads.
func (e *Engines) buildAllocators(c Config) (err error) {
	if c.IPAM.Universe.IsValid() {
		c.IPAM.Bus, c.IPAM.Log = e.Router, c.Log
		c.IPAM.Store = cmp.Or(c.IPAM.Store, ipam.NoStore())
		if e.IPAM, err = ipam.New(c.IPAM); err != nil {
			return err
		}
	}
	if c.IPAM6 != nil {
		config := *c.IPAM6
		config.Bus, config.IPv4 = e.Router, e.IPAM
		config.Store = cmp.Or(config.Store, ipam.NoStore())
		e.IPAM6, err = ipam.NewBlockAllocator(config)
	}
	return err
}

func (e *Engines) buildRegistries(c Config) (err error) {
	if c.PreferNear {
		e.Distances = distance.New(c.Self, e.Switch.Forwarder(), c.Mesh.Leaf)
		c.Names.Distance = e.Distances.Distance
	}
	c.Networks.OnBackends = e.setBackends

	if e.IPAM != nil {
		n := c.Networks
		n.Bus, n.IPAM, n.IPAM6, n.Log = e.Router, e.IPAM, e.IPAM6, c.Log
		if c.Mesh.Leaf {
			e.leaf = &leafNetworks{universe: c.IPAM.Universe, changed: make(chan struct{}, 1)}
			n.OnNetworks = func() {
				chans.Wake(e.leaf.changed)
				if c.Networks.OnNetworks != nil {
					c.Networks.OnNetworks()
				}
			}
		}
		n.Probe = c.Sockets.host.ObserveProbe(e.Switch.Forwarder().KeepBusy)
		if e.Networks, err = network.New(n); err != nil {
			return err
		}
	}
	d := c.Names
	d.Bus, d.IPv6, d.Log = e.Router, e.IPAM6 != nil, c.Log
	e.Names, err = dns.New(d)
	return err
}

// Start passes the Run method of each engine to start, which must call it in a new goroutine. It leaves out
// the switch, because a station stops its switch before the other engines.
func (e *Engines) Start(start func(name string, run func(context.Context) error)) {
	start("frames", e.Sleeve.Run)
	start("mesh", e.Router.Run)
	start("removed peers", e.forgetRemoved)
	start("multicast groups", e.followGroups)
	start("names", e.Names.Run)
	if e.leaf != nil {
		start("flood filter", e.followNetworks)
	}
	if e.Distances != nil {
		start("distances", e.Distances.Run)
	}
	if e.Mapper != nil {
		start("port mapping", e.Mapper.Run)
	}
	if e.IPAM != nil {
		start("addresses", e.IPAM.Run)
		start("networks", e.Networks.Run)
	}
	if e.IPAM6 != nil {
		start("IPv6 addresses", e.IPAM6.Run)
	}
}

// WeaveNetPeers returns the neighbours that speak only Weave Net's protocol.
func (e *Engines) WeaveNetPeers() (names []peer.Name) {
	for _, c := range e.Router.Status().Connections {
		announcesExtensions := c.Protocol > 1
		if announcesExtensions && !c.Deltas {
			names = append(names, c.Name)
		}
	}
	return names
}
