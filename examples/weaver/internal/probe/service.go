// Package probe tests a host's network with real packets, for "weaver check".
//
// The daemon attaches a temporary container, a [hostnet.Probe], and asks a few neighbours to do the
// same. The neighbours therefore need neither containers nor an address of their own on the overlay.
package probe

import (
	"context"
	"crypto/rand"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/stall"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	methodOpen, methodClose = "probe/open", "probe/close"

	// ownerPrefix starts the IDs under which the allocators store the addresses of probes.
	ownerPrefix = "weave:probe:"
	// maxProbes limits the namespaces that other peers can make this host create.
	maxProbes = 32
	// lifetime ends a probe whose user has disappeared. It is longer than a test takes without a stall.
	lifetime = 15 * time.Second
	// minPatience is enough for a neighbour to open a probe, unless it is overloaded.
	minPatience = 2 * time.Second
)

// Config configures a Service.
type Config struct {
	Host         *hostnet.Host
	Pools        func() overlayip.Pools
	RPC          *daemonrpc.Service // must not be running yet
	Report       func(api.Query) api.Report
	Names        *dns.Table // nil if DNS is disabled
	DockerBridge string
}

// Service runs the tests of this host, and opens probes for other hosts.
type Service struct {
	cfg Config
	// standIns holds a random address in standIn for each probe that may still be opened. The addresses are
	// reused because every peer remembers each address for a day.
	standIns chan netip.Prefix

	mu      sync.Mutex
	closers map[string]func() // by ID; nil once Run has returned
	open    sync.WaitGroup
}

// openRequest is the body of methodOpen.
type openRequest struct {
	Patience time.Duration `json:"patience,omitempty"` // how long the caller waits for the response
	Network  string        `json:"network,omitempty"`  // the ID of a named network
}

// endpoint describes an open probe. It is the response to methodOpen.
type endpoint struct {
	ID        string         `json:"id"`
	Addresses []netip.Prefix `json:"addresses"` // in order of preference
	MTU       int            `json:"mtu"`
}

// New returns a Service, and registers its methods with c.RPC.
func New(c Config) *Service {
	s := &Service{cfg: c, closers: map[string]func(){}, standIns: make(chan netip.Prefix, maxProbes)}
	for drawn := map[netip.Prefix]bool{}; len(drawn) < maxProbes; {
		if addr := randomStandIn(); !drawn[addr] {
			drawn[addr] = true
			s.standIns <- addr
		}
	}
	rpc.Handle(c.RPC.Service, methodOpen, func(ctx context.Context, _ peer.Name, q openRequest) (any, error) {
		report, joined := c.Report(api.Query{Bridge: true, Networks: true, Attachments: true}), network.Network{}
		if q.Network != "" {
			list := joinedNetworks(report)
			i := slices.IndexFunc(list, func(n network.Network) bool { return n.ID == q.Network })
			if i < 0 {
				return nil, errors.New("no container is in this network")
			}
			joined = list[i]
		}
		_, e, err := s.openProbe(ctx, hostnet.ProbeConfig{}, joined, q.Patience)
		if err == nil {
			time.AfterFunc(lifetime, func() { s.closeProbe(e.ID) })
		}
		e.MTU = report.Bridge.MTU
		return e, err
	})
	rpc.Handle(c.RPC.Service, methodClose, func(_ context.Context, _ peer.Name, id string) (any, error) {
		s.closeProbe(id)
		return nil, nil
	})
	rpc.Handle(c.RPC.Service, methodRestricted, func(_ context.Context, _ peer.Name, addrs []netip.Addr) (any, error) {
		return hasInboundRules(c.Report(api.Query{Attachments: true}), addrs), nil
	})
	return s
}

// Run frees the addresses that a crash has left allocated. When ctx is canceled, it closes all probes.
func (s *Service) Run(ctx context.Context) error {
	for _, o := range s.cfg.Pools().Owners() {
		if id, ok := strings.CutPrefix(o.Owner, ownerPrefix); ok && !s.isOpen(id) {
			_ = s.cfg.Pools().FreeAll(ctx, o.Owner) // the next start tries again
		}
	}
	<-ctx.Done()
	s.mu.Lock()
	closers := s.closers
	s.closers = nil
	s.mu.Unlock()
	for _, closer := range closers {
		closer()
	}
	s.open.Wait()
	return nil
}

func (s *Service) isOpen(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closers[id] != nil
}

func (s *Service) closeProbe(id string) {
	s.mu.Lock()
	closer := s.closers[id]
	s.mu.Unlock()
	if closer != nil {
		closer()
	}
}

// openProbe opens a probe. If c has no addresses, it allocates them in a named network or, if that is
// zero, in the default network. An allocator may be paused, so it gets only half of the caller's patience.
func (s *Service) openProbe(ctx context.Context, c hostnet.ProbeConfig, in network.Network, patience time.Duration) (p *hostnet.Probe, e endpoint, err error) {
	id, opened := rand.Text(), make(chan *hostnet.Probe, 1)
	var borrowed netip.Prefix
	closer := sync.OnceFunc(func() {
		defer s.open.Done()
		if p := <-opened; p != nil {
			_ = p.Close() // the kernel removes the devices with the namespace in any case
		}
		ctx, cancel := context.WithTimeout(context.Background(), lifetime)
		defer cancel()
		_ = s.cfg.Pools().FreeAll(ctx, ownerPrefix+id) // the next start tries again
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.closers, id)
		s.standIns <- borrowed
	})
	s.mu.Lock()
	if s.closers == nil || len(s.closers) >= maxProbes {
		s.mu.Unlock()
		return nil, e, errors.New("too many checks are running")
	}
	s.closers[id], borrowed = closer, <-s.standIns
	s.open.Add(1)
	s.mu.Unlock()

	if c.Addresses == nil {
		allocating, cancel := stall.WithTimeout(ctx, min(max(patience, minPatience)/2, lifetime/4), nil)
		if c.Network = in.Subnet; in.ID == "" {
			c.Addresses = append(s.allocate(allocating, ownerPrefix+id), borrowed)
		} else {
			c.Addresses, err = s.allocateIn(allocating, ownerPrefix+id, in)
		}
		cancel()
	}
	if err == nil {
		p, err = s.cfg.Host.OpenProbe(ctx, c)
	}
	if opened <- p; err != nil {
		closer()
		return nil, e, err
	}
	return p, endpoint{ID: id, Addresses: c.Addresses}, nil
}

// standIn is the range for benchmarks (RFC 2544). Every probe has a random address in it, so that two
// probes share a subnet even if their hosts cannot allocate addresses.
var standIn = netip.MustParsePrefix("198.18.0.0/15")

func randomStandIn() netip.Prefix {
	var random [2]byte
	_, _ = rand.Read(random[:])
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, random[0], max(random[1], 1)}), standIn.Bits())
}

// allocate returns real addresses for a probe. They are preferred, because firewalls often match on the
// container range. A check must not create the address ring or take a range from another peer,
// so an IPv4 address is allocated only if this host has free addresses.
func (s *Service) allocate(ctx context.Context, owner string) (addrs []netip.Prefix) {
	add := func(addr netip.Prefix, err error) {
		if err == nil {
			addrs = append(addrs, addr)
		}
	}
	pools := s.cfg.Pools()
	if pools.Range6().IsValid() {
		add(pools.V6.Allocate(ctx, owner, netip.Prefix{}))
	}
	if pools.V4 != nil && pools.V4.Status().FreeIPs > maxProbes {
		add(pools.V4.Allocate(ctx, owner, netip.Prefix{}))
	}
	return addrs
}
