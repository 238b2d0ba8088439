// Package compose wires the engines that every peer needs: the mesh, its data plane, the address
// allocators, the registry of networks and the DNS table. Packages station and node add what differs
// between a program and a host. It must import neither netlink nor the TCP/IP stack.
package compose

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/compose/distance"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/portmap"
)

// An Underlay describes how sleeve reaches other hosts.
type Underlay struct {
	Sockets     *Sockets
	Uplinks     sleeve.Uplinks // ignored on a simulated host
	PortMapping bool           // likewise
	UplinkRate  int64          // as in sleeve.Config
}

// Config configures the control plane. [Engines.AddControlPlane] sets the fields that connect one engine to another,
// and the loggers.
type Config struct {
	PreferNear bool // clients use the nearest backends, and names list their nearest addresses first

	IPAM     ipam.Config       // IPv4 addresses are allocated only if Universe is valid
	IPAM6    *ipam.BlockConfig // nil without IPv6
	Networks network.Config
	Names    dns.Config
}

// Engines are the wired engines of one peer.
type Engines struct {
	Plane    *dataplane.Plane
	Sleeve   *sleeve.Overlay
	Mapper   *portmap.Mapper // nil without Config.PortMapping
	Switch   *vswitch.Switch
	Router   *mesh.Router
	IPAM     *ipam.Allocator      // nil without IPv4
	IPAM6    *ipam.BlockAllocator // nil without IPv6
	Networks *network.Registry    // nil without IPv4
	Names    *dns.Table

	Distances *distance.Meter // nil without Config.PreferNear

	host         *simulated.Host // nil on the real machine
	log          *slog.Logger
	reclaimAfter time.Duration // as in ipam.Config, but never zero
	leaf         *leafNetworks // nil unless the peer is a leaf with IPv4

	backends backendHosts
}

// NewRouter returns a router on the sockets.
func NewRouter(s *Sockets, c mesh.Config) (*mesh.Router, error) {
	c.Listener = s.TCP
	if s.host != nil {
		c.Network = s.host.TCP
		c.ViaOverlay, c.BackupSources = nil, nil // they describe the real host
	}
	return mesh.New(c)
}

// New attaches a data plane to the router in c, which comes from [NewRouter]. It adds sleeve behind the carriers
// in c. The engines are complete after [Engines.AddControlPlane], and nothing runs before [Engines.Start].
func New(c dataplane.Config, u Underlay) (_ *Engines, err error) {
	e := &Engines{Router: c.Router, host: u.Sockets.host, log: c.Log}
	if e.host != nil {
		u.Uplinks, u.PortMapping = nil, false
	}

	udp := dataplane.Sleeve{Socket: u.Sockets.UDP, Uplinks: u.Uplinks, UplinkRate: u.UplinkRate}
	c.Carriers = append(slices.Clone(c.Carriers), udp)
	if e.Plane, err = dataplane.Attach(c); err != nil {
		return nil, err
	}

	e.Switch = e.Plane.Switch()
	e.Sleeve = e.Plane.Engines()[len(c.Carriers)-1].(*sleeve.Overlay)
	if u.PortMapping {
		e.Mapper, err = portmap.New(portmap.Config{Port: e.Sleeve.MeshPort(), Changed: e.Sleeve.SetMappedAddrs, Log: c.Log})
	}
	return e, err
}

// AddControlPlane creates the allocators, the registry and the name table.
func (e *Engines) AddControlPlane(c Config) error {
	e.reclaimAfter = cmp.Or(c.IPAM.ReclaimAfter, ipam.DefaultReclaimAfter)
	for _, step := range []func(Config) error{e.buildAllocators, e.buildRegistries} {
		if err := step(c); err != nil {
			_ = e.Networks.Close() // the allocators stay open, because their Close would write to their stores
			return err
		}
	}
	return nil
}

// buildAllocators needs no stores. A station's address ends with its process, and a node that keeps no
// files adopts the addresses of its running workloads.
func (e *Engines) buildAllocators(c Config) (err error) {
	if c.IPAM.Universe.IsValid() {
		c.IPAM.Bus, c.IPAM.Log = e.Router, e.log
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
	self := e.Router.Self()
	if c.PreferNear {
		e.Distances = distance.New(self.Name, e.Switch.Forwarder(), self.Leaf)
		c.Names.Distance = e.Distances.Distance
	}
	c.Networks.OnBackendChanges = e.changeBackends

	if e.IPAM != nil {
		n := c.Networks
		n.Bus, n.IPAM, n.IPAM6, n.Log = e.Router, e.IPAM, e.IPAM6, e.log
		if self.Leaf {
			e.leaf = &leafNetworks{universe: c.IPAM.Universe, changed: make(chan struct{}, 1)}
			n.OnNetworks = func() {
				chans.Wake(e.leaf.changed)
				if c.Networks.OnNetworks != nil {
					c.Networks.OnNetworks()
				}
			}
		}
		n.Probe = e.host.ObserveProbe(e.Switch.Forwarder().KeepBusy)
		if e.Networks, err = network.New(n); err != nil {
			return err
		}
	}
	d := c.Names
	d.Bus, d.IPv6, d.Log = e.Router, e.IPAM6 != nil, e.log
	e.Names, err = dns.New(d)
	return err
}

// Start passes the Run method of each engine to start, which must call it in a new goroutine.
func (e *Engines) Start(start func(name string, run func(context.Context) error)) {
	start("mesh", e.Router.Run)
	start("removed peers", e.forgetRemoved)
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

// SkipDrain makes the next stop look like a crash to the other peers. It is for simulations.
func (e *Engines) SkipDrain() {
	done, cancel := context.WithCancel(context.Background())
	cancel()
	e.Plane.Drain(done)
}

// WeaveNetPeers returns the neighbours that speak only Weave Net's protocol.
func (e *Engines) WeaveNetPeers() (names []peer.Name) {
	for _, c := range e.Router.LocalStatus().Connections {
		announcesExtensions := c.Protocol > 1
		if announcesExtensions && !c.Deltas {
			names = append(names, c.Name)
		}
	}
	return names
}
