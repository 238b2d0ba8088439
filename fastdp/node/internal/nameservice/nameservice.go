// Package nameservice runs a node's DNS server, decides which records each client sees, and stores the records
// that clients add by hand.
package nameservice

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host/dnshold"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// Config configures a Service.
type Config struct {
	Disabled bool // only withdraw the records of the previous run
	Server   dnsserver.Config
	Listen   string // node.Settings.ResolverAddr
	Terms    nodeext.Terms
	Range    netip.Prefix

	Bridge, DockerBridge string
	Restarted            bool // a previous run created the bridge

	Limit time.Duration // how long the state of an absent host lasts

	Targets   func() []string // the peers to connect to
	Machine   *machine.Machine
	HostAddrs *hostaddr.Set
	Store     *store.Store
	Files     *handover.Store
	Log       *slog.Logger
}

// Service is a node's DNS table and DNS server.
type Service struct {
	Table  *dns.Table        // nil if DNS is disabled
	Server *dnsserver.Server // likewise, and on a simulated machine

	cfg         Config
	pools       overlayip.Pools    // for the IPv6 range, which may not be known yet
	networks    *network.Registry  // may be nil
	sockets     *dnsserver.Sockets // nil if the server opens its own sockets
	attachments *attach.Manager    // nil until Restore
	rules       *rules.Manager     // likewise
	all         zone
	defaultView dnsserver.Zone // for clients outside the named networks
	local       atomic.Pointer[localSubnets]
	lan         atomic.Pointer[localSubnets] // see overlappingLANs
	refused     refusals
	listening   listening
	kept        *keptSockets
	hold        *dnshold.Keeper
	shares      bool          // the sockets are bound to dnshold.SocketPort instead of port 53
	sharingErr  error         // why the server does not share the port, if its configuration permits that
	changed     chan struct{} // wakes followSubnets
	manual      *manualNames  // nil until Restore, and without DNS or files
}

// New returns a Service. Build the engines with its TableConfig, and then call Open and Restore before they run.
func New(c Config) *Service {
	n := &Service{cfg: c, kept: newKeptSockets(c), hold: dnshold.NewKeeper(c.Bridge, c.Log), changed: make(chan struct{}, 1)}
	n.local.Store(&localSubnets{})
	n.lan.Store(&localSubnets{})
	return n
}

// TableConfig returns the configuration of the DNS table.
func (n *Service) TableConfig() dns.Config {
	if n.cfg.Disabled {
		return dns.Config{Hold: -1} // nobody looks names up
	}
	return dns.Config{
		Domain: n.cfg.Server.Domain, Memory: n.memory(),
		Keep: n.isNamed, OnChange: n.syncStoredNames, OnName: n.nameChanged,
	}
}

// nameChanged ignores the names that are registered before Restore, because the rules have yet to read any name.
func (n *Service) nameChanged(name string) {
	if n.rules != nil {
		n.rules.NameChanged(name)
	}
}

// screen applies the access rules of a client to its query for an outside name.
func (n *Service) screen(q screen.Query) screen.Verdict {
	att, known := n.attachments.OfAddress(q.Client)
	if !known || att.IsHost() {
		return screen.Verdict{}
	}
	return n.rules.Screen(att, q)
}

// Ready reports whether the table has probably received the names of the other hosts. DNS must be enabled.
func (n *Service) Ready() bool { return n.all.Ready() }

// Open builds the server and opens its sockets.
func (n *Service) Open(e *compose.Engines, pools overlayip.Pools) (err error) {
	if n.cfg.Disabled {
		return nil
	}
	n.Table, n.networks, n.pools = e.Names, e.Networks, pools
	n.defaultView = clientView{Names: n.networks.View(n.Table, netip.Prefix{})}
	n.all = zone{n.Table, n.cfg.Targets, e.Router, pools, n.hadPeers()}
	if e.Distances != nil {
		n.cfg.Server.Shuffle = func(int, func(i, j int)) {} // the table lists the nearest addresses first
	}
	if err := n.validate(); err != nil {
		return err
	}
	if serve := n.cfg.Machine.ServeDNS; serve != nil {
		serve(func(client netip.Addr) dnsserver.Zone {
			if view := n.view(client); view != nil {
				return view
			}
			return n.all
		}, n.screen)
		return nil
	}
	if n.sockets, err = n.listenDNS(); err != nil {
		return err
	}
	if n.Server, err = n.newServer(); err != nil {
		return errors.Join(err, n.Close())
	}
	n.noteOtherServers()
	n.readSubnets() // followSubnets repeats a reading that fails
	return nil
}

// validate checks the settings without opening a socket, so that a simulated machine checks them too.
func (n *Service) validate() error {
	if _, err := netip.ParseAddrPort(n.cfg.Listen); err != nil && !n.followsAddresses() {
		return fmt.Errorf("invalid DNS listen address %q: want an IP address and a port, or %q; correct %s",
			n.cfg.Listen, overlayip.ResolverOnBridges, n.cfg.Terms.Of(nodeext.TermResolverAddr))
	}
	c := n.cfg.Server
	c.Zone, c.Addresses = n.all, func() ([]netip.AddrPort, error) { return nil, nil }
	c.View = n.view
	_, err := dnsserver.New(c)
	return err
}

// Close closes the sockets. It returns net.ErrClosed if the server has done so.
func (n *Service) Close() error {
	if n.sockets == nil {
		return nil
	}
	return n.sockets.Close()
}

func (n *Service) newServer() (*dnsserver.Server, error) {
	c := n.cfg.Server
	c.Sockets, c.Zone, c.View, c.Ranges, c.Log = n.sockets, n.all, n.view, []netip.Prefix{n.cfg.Range}, n.cfg.Log
	c.AllowClient, c.Screen = n.admits, n.screen
	c.Addresses, c.Listen = n.initListening(), n.listenAt
	if c.Tenant == nil {
		c.Tenant = n.tenant
	}
	return dnsserver.New(c)
}

// Start passes the functions that run the server to service, which must start them. The server is listening
// when Start returns.
func (n *Service) Start(service func(name string, run func(context.Context) error)) {
	if n.manual != nil {
		service("manual names", n.manual.run)
	}
	if n.Server != nil {
		service("DNS server", n.Server.Run)
		service("DNS hold", n.hold.Run)
		service("other DNS servers", n.findSilentServers)
		<-n.listening.running
		defer service("DNS clients", n.followSubnets)
	}
	n.Rebind()
}

// isNamed reports whether to keep a record of a previous run that another peer still has. A record is
// kept if its container or host address still exists, or if it belongs to an external owner.
func (n *Service) isNamed(e dns.Entry) bool {
	switch overlayip.ParseOwner(e.Owner).Kind {
	case overlayip.External:
		return true
	case overlayip.Host:
		return overlayip.Has(n.cfg.HostAddrs.Addresses(), e.Addr)
	}
	return n.attachments != nil && slices.ContainsFunc(n.attachments.WithAddress(e.Addr), func(att workload.Record) bool {
		if e.Owner != att.ID && e.Owner != att.Container || att.Health == nodeext.Exited {
			return false
		}
		return n.cfg.Machine.Present(att) // an attachment outlives its container by the grace period
	})
}

// zone is the DNS server's view of the table.
type zone struct {
	*dns.Table
	targets  func() []string
	router   *mesh.Router
	pools    overlayip.Pools
	hadPeers bool
}

var (
	_ dnsserver.AuthoritativeZone = zone{}
	_ dnsserver.ReadyZone         = zone{}
)

// Authoritative keeps reverse lookups in the IPv6 range from being forwarded.
func (z zone) Authoritative(addr netip.Addr) bool { return z.pools.Range6().Contains(addr) }

// Ready implements [dnsserver.ReadyZone]. A host without peers has no records to wait for.
func (z zone) Ready() bool {
	return z.Table.Ready() || !z.hadPeers && len(z.targets()) == 0 && len(z.router.Members()) == 1
}
