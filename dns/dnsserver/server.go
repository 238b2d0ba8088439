package dnsserver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/dns/screen"
)

const (
	defaultDomain         = "weave.local."
	defaultTTL            = time.Second
	defaultForwardTimeout = 5 * time.Second
	defaultMaxForwards    = 1024
	defaultMaxConns       = 256

	// drainTimeout is how long a stopping server waits for upstreams. New queries get no response
	// meanwhile, so it must be well below the timeouts of clients, of which musl's 2.5 seconds is the shortest.
	drainTimeout = time.Second
)

// Config configures a [Server].
type Config struct {
	// Sockets receive the queries. The server takes ownership, and [Server.Run] closes them. At least
	// one of Sockets and Addresses is required.
	Sockets *Sockets
	// Addresses returns further addresses to listen on. Use it for addresses that come and go, and
	// call [Server.Rebind] whenever its result may have changed. The ports must not be zero.
	Addresses func() ([]netip.AddrPort, error)
	// Listen opens the sockets for one of Addresses. The default is the function [Listen]. Set it to
	// reuse the sockets of a previous process; see [FileSockets].
	Listen func(addr string) (*Sockets, error)
	// Zone holds the DNS records. It is required.
	Zone Zone
	// View, if not nil, returns the records that a client may see, or nil for all of Zone. It is called
	// concurrently for every query. Zone still decides about readiness and authority.
	//
	// Without View, all clients see the default network of a [SharedZone], and all of any other Zone. A
	// program that has a network.Registry must set View, or [New] fails.
	//
	// The TTL of a cached response reveals when its name was looked up, so a client with a view does not
	// share cached responses with other clients. To let a group of clients share them, return a
	// [GroupedZone].
	View func(client netip.Addr) Zone
	// Partial declares that the zone holds only some of the domain's names, because an upstream
	// serves the same domain. The server then forwards every query for a name or an address that
	// has no records, even inside the domain. Like Docker's DNS server, it also resolves names of
	// several labels without the domain, such as "db.eu" for "db.eu.weave.local".
	Partial bool
	// Yield lets the upstreams take precedence for short names. If it is not nil, it is called with
	// the zone's addresses when a query omits the domain, as in "db" for "db.weave.local". If it
	// returns true, the server forwards the query, and falls back to the zone's addresses if the
	// upstreams do not resolve the name within a second. Yield is called concurrently and must not
	// block.
	Yield func(addrs []netip.Addr) bool
	// Dial connects to an upstream. The default is the DialContext method of a zero [net.Dialer].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Domain is the domain of the zone, with or without the trailing dot. If it is empty and Zone
	// is a [DomainZone], as a dns.Table is, [New] asks the zone. Otherwise the default is "weave.local.".
	//
	// The names in weave.local also resolve under weave.internal, for clients that reserve .local
	// for multicast DNS. The Zone is always asked for the name in weave.local.
	Domain string
	// Ranges are the address ranges for which the zone is authoritative. A reverse lookup of an
	// unnamed address in these ranges gets NXDOMAIN instead of being forwarded. If the ranges change at
	// run time, implement [AuthoritativeZone] instead. Clients in these ranges get answers by default.
	Ranges []netip.Prefix
	// TTL is how long clients may cache a response from the zone, rounded down to seconds. The
	// default is 1 second. A negative value means a TTL of zero.
	TTL time.Duration
	// Upstreams returns the resolvers for names outside the zone, in order of preference. It is called
	// for every query for such a name and must not block. It takes precedence over ResolvConf.
	Upstreams func() []netip.AddrPort
	// ResolvConf is the path of a resolv.conf file that lists the upstreams. The server checks it for
	// changes at most every 5 seconds. It takes precedence over HostResolvers.
	ResolvConf string
	// HostResolvers makes the server forward to the resolvers in /etc/resolv.conf. If that file lists
	// only the stub of systemd-resolved or this server, the upstreams of systemd-resolved are used as
	// well. Without Upstreams, ResolvConf and HostResolvers, names outside the zone get SERVFAIL.
	HostResolvers bool
	// ForwardTimeout limits the total time spent on upstreams for one query. The default is 5 seconds.
	ForwardTimeout time.Duration
	// CacheSize is the maximum number of upstream responses in the cache. Their total size is
	// limited to 512 bytes times that number. The default is 10000, and a negative value disables
	// the cache. Setting Partial or Yield also disables it, because the upstream then serves local
	// names, which may change before their TTLs expire.
	CacheSize int
	// Allow lists the clients that may resolve all names, including the names that the server forwards. A nil
	// slice allows all clients except strangers, which the package comment defines. Only a wildcard
	// address has strangers, so set Allow if the server listens on a specific public address. An empty
	// slice allows no client.
	Allow []netip.Prefix
	// AllowClient, if not nil, reports whether a client outside Allow may resolve all names too. It replaces
	// the defaults on every address, so a client that neither Allow, AllowClient nor AllowZone admits gets
	// REFUSED. It is called concurrently for each query and TCP connection, and must not block.
	AllowClient func(client netip.Addr) bool
	// AllowZone reports whether any other client may look up names in the zone. If it returns false, every
	// query of that client gets REFUSED. It is called concurrently for each query and TCP connection of
	// such a client. Without AllowZone and AllowClient, names in the zone are answered for all clients except strangers.
	AllowZone func(client netip.Addr) bool
	// Screen, if not nil, decides which names outside the zone a client may resolve, and can learn the
	// records of the response before the client does. It is called concurrently for every query that
	// would be forwarded or answered from the cache, and must not block. If a [CNAME] of the zone leads to
	// an outside name, Screen is asked about that name.
	Screen func(screen.Query) screen.Verdict
	// Tenant returns the names of a client's network and of its workload, which must be the same for all
	// addresses of the workload. The server shares MaxForwards, MaxConns and CacheSize equally between the
	// networks that compete for them, and each network's share between its workloads. Tenant is called
	// concurrently and must not block. By default, each address is a workload, and all are in one network.
	Tenant func(client netip.Addr) (network, workload string)
	// MaxForwards limits the number of queries that wait for upstreams, and separately the number that
	// wait for a [ReadyZone]. The default is 1024.
	MaxForwards int
	// MaxConns limits the number of TCP connections from clients, and separately the number of
	// TCP connections to upstreams. The default is 256. Clients whose queries are all
	// refused do not count; they share 16 further connections.
	MaxConns int
	// Shuffle randomizes the order of the addresses in a response. It must be safe for concurrent
	// use. By default, all orders are equally likely.
	Shuffle func(n int, swap func(i, j int))
	// Log receives messages for the operator. If nil, they are discarded.
	Log *slog.Logger
}

// A Server answers DNS queries. It is safe for concurrent use.
type Server struct {
	sockets   *Sockets // nil if Config.Sockets was not set
	listeners listeners
	answerer  answerer
	view      func(netip.Addr) Zone // may be nil
	forward   *forwarder
	cache     *cache // nil if disabled
	log       *slog.Logger
	access    access
	screen    func(screen.Query) screen.Verdict           // may be nil
	tenant    func(netip.Addr) (network, workload string) // may be nil
	waiting   *quota                                      // limits the queries that wait for upstreams
	early     *quota                                      // limits the queries that wait for the zone
	conns     *quota                                      // limits the open TCP connections
	strangers *quota                                      // replaces conns for clients that are refused
	ran       atomic.Bool
	counts    counts

	drainTimeout time.Duration
}

// New validates c and returns a server. Call [Server.Run] to start it.
func New(c Config) (*Server, error) {
	if c.Sockets == nil && c.Addresses == nil || c.Zone == nil {
		return nil, errors.New("dnsserver: sockets and zone are required")
	}
	if z, ok := c.Zone.(DomainZone); ok && c.Domain == "" {
		c.Domain = z.Domain()
	}
	domain := canonical(cmp.Or(c.Domain, defaultDomain))
	if domain == "" || domain == "." {
		return nil, fmt.Errorf("dnsserver: invalid domain %q", c.Domain)
	}
	if c.ForwardTimeout < 0 || c.MaxForwards < 0 || c.MaxConns < 0 {
		return nil, errors.New("dnsserver: ForwardTimeout, MaxForwards and MaxConns must not be negative")
	}
	s := &Server{
		sockets: c.Sockets,
		answerer: answerer{
			zone: c.Zone, domain: domain, ranges: slices.Clone(c.Ranges), ttl: seconds(cmp.Or(c.TTL, defaultTTL)), shuffle: c.Shuffle,
			partial: c.Partial, yield: c.Yield,
		},
		view:      c.View,
		log:       cmp.Or(c.Log, slog.New(slog.DiscardHandler)),
		screen:    c.Screen,
		tenant:    c.Tenant,
		waiting:   newQuota(cmp.Or(c.MaxForwards, defaultMaxForwards)),
		early:     newQuota(cmp.Or(c.MaxForwards, defaultMaxForwards)),
		conns:     newQuota(cmp.Or(c.MaxConns, defaultMaxConns)),
		strangers: newQuota(maxStrangerConns),
	}
	if shared, ok := c.Zone.(SharedZone); ok && c.View == nil {
		includes, err := shared.DefaultNetwork()
		if err != nil {
			return nil, fmt.Errorf("dnsserver: %w", err)
		}
		s.answerer.visible = includes
	}
	s.drainTimeout = drainTimeout
	s.access = access{allow: slices.Clone(c.Allow), allowClient: c.AllowClient, allowZone: c.AllowZone, inRange: s.answerer.inRange, log: s.log}
	s.answerer.invalid = (&invalidLog{log: s.log}).report
	if c.CacheSize >= 0 && !c.Partial && c.Yield == nil {
		s.cache = newCache(cmp.Or(c.CacheSize, defaultCacheSize))
	}
	s.listeners.init(c, s.log)
	s.forward = newForwarder(c, s.listeners.addresses)
	switch {
	case c.Upstreams != nil:
	case c.ResolvConf == "" && c.HostResolvers:
		host := newHostResolvers("/", s.forward.isSelf, s.log)
		s.forward.upstreams = func() []netip.AddrPort { return host.servers(time.Now()) }
	default:
		file := &resolvConf{path: c.ResolvConf, log: s.log}
		s.forward.upstreams = func() []netip.AddrPort { return file.servers(time.Now()) }
	}
	return s, nil
}

// seconds converts d to a TTL in seconds, clamped to the valid range.
func seconds(d time.Duration) uint32 {
	return uint32(min(max(0, d/time.Second), 1<<31-1)) // RFC 2181, section 8
}

// Run serves queries until the context is canceled, then closes all sockets and returns nil. It
// returns an error if Config.Sockets is closed earlier. Run may be called only once.
//
// Before it closes the sockets, Run stops reading and answers the queries that it has read. A query
// that needs more than another second gets no response, so that its client repeats it.
func (s *Server) Run(parent context.Context) error {
	if s.ran.Swap(true) {
		return errors.New("dnsserver: Run was called before")
	}
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	answering, abort := context.WithCancel(context.WithoutCancel(parent))
	var wg sync.WaitGroup
	s.listeners.start(func(sockets *Sockets) {
		stopped := func(err error) {
			if sockets == s.sockets { // Rebind closes the other sockets in normal operation
				cancel(err)
			}
		}
		wg.Go(func() { stopped(s.serveUDP(answering, &wg, sockets)) })
		wg.Go(func() { stopped(s.serveTCP(ctx, answering, &wg, sockets)) })
	})
	if err := s.Rebind(); err != nil {
		s.log.Warn("cannot listen for DNS queries", "err", err)
	}
	s.forward.servers() // log errors in the resolver file now, not at the first query
	<-ctx.Done()
	s.listeners.interrupt()
	finish := sync.OnceFunc(func() {
		s.listeners.close() // first, so that the aborted queries are not answered with SERVFAIL
		abort()
	})
	timeout := time.AfterFunc(s.drainTimeout, finish)
	wg.Wait()
	timeout.Stop()
	finish()
	s.forward.close()
	if parent.Err() == nil {
		return fmt.Errorf("dnsserver: %w", context.Cause(ctx))
	}
	return nil
}

// Rebind calls Config.Addresses, opens sockets on new addresses and closes the sockets of addresses
// that are no longer listed. If an address cannot be bound, Rebind handles the remaining addresses
// and returns the error; the next call tries again. Rebind does nothing unless Run is running.
func (s *Server) Rebind() error { return s.listeners.rebind() }

// reply handles a query that arrived over network, which is "udp" or "tcp". It returns either the
// response, or an exchange that the caller must complete by calling dispatch. Both results are nil if
// the message is to be ignored. reply does not block and does not retain raw.
func (s *Server) reply(raw []byte, network string, client netip.Addr, stranger bool) (msg []byte, forward *exchange) {
	s.counts.queries.Add(1)
	if len(raw) < headerSize || raw[2]&0x80 != 0 {
		s.counts.ignored.Add(1)
		return nil, nil
	}
	query := new(dns.Msg)
	if err := query.Unpack(raw); err != nil {
		s.counts.malformed.Add(1)
		return malformed(raw), nil
	}
	return s.respond(raw, query, network, client, stranger, true)
}

// respond is like reply for a query that has been parsed. Unless mayWait is set, it does not wait
// for a zone that is loading.
func (s *Server) respond(raw []byte, query *dns.Msg, network string, client netip.Addr, stranger, mayWait bool) (msg []byte, forward *exchange) {
	var answer, rest *dns.Msg
	var view Zone
	if s.access.mayUseZone(client, stranger) {
		a := s.answererFor(client)
		if mayWait && a.mustWait(query) {
			return nil, &exchange{
				network: network, raw: bytes.Clone(raw), query: query,
				client: client, stranger: stranger, tenant: s.tenantOf(client), early: true,
			}
		}
		answer, rest = a.answer(query, sizeLimit(query, network))
		view = a.view
	}
	if answer != nil && rest == nil {
		return packMessage(answer), nil
	}

	e := exchange{network: network, raw: raw, query: query, client: client}
	mayForward := s.access.mayForward(client, stranger)
	if rest != nil {
		e.aliased = &aliased{query: query, chain: answer.Answer}
		if !mayForward || !query.RecursionDesired {
			return e.aliased.alone(network), nil
		}
		e.query = rest
		e.raw = packMessage(rest)
	}

	if !mayForward {
		s.counts.denied.Add(1)
		return failure(query, dns.RcodeRefused), nil
	}
	if !s.permit(&e) {
		return s.deny(&e), nil
	}

	e.servers = s.forward.servers()
	e.cached = s.fromCache(&e, view, time.Now())
	if e.cached != nil && !e.verdict.Restricted {
		return s.deliver(&e, e.cached), nil
	}

	e.raw = bytes.Clone(e.raw)
	e.tenant = s.tenantOf(client)
	return nil, new(e)
}

func (s *Server) answererFor(client netip.Addr) answerer {
	a := s.answerer
	if s.view != nil {
		a.view = s.view(client)
	}
	return a
}

// clientOf returns a client's IP address without an IPv6 zone or an IPv4 mapping, so that a client
// has the same address on every socket.
func clientOf(remote netip.AddrPort) netip.Addr { return remote.Addr().Unmap().WithZone("") }
