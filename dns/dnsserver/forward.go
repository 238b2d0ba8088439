package dnsserver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/dns/screen"
)

const (
	// headStart is how long to wait for an upstream before also querying the next upstream. It is
	// the retransmission interval over UDP as well.
	headStart = time.Second
	// maxUpstreams is the maximum number of upstreams that are tried for one query.
	maxUpstreams = 8
	// maxFallbacks limits the retries over TCP to upstreams that normally respond over UDP. Most of these
	// retries are for domains that are down, and must not use up the upstream's connections: dnsmasq
	// serves 20 at a time, and unbound 10 for each thread.
	maxFallbacks = 4
)

var (
	errNoUpstream = errors.New("no upstream resolver")
	errSelf       = errors.New("upstream is this server")
	errTimeout    = errors.New("upstreams timed out")
	errBusy       = errors.New("too many TCP connections to upstreams")
)

// An exchange holds a query that the zone does not answer, and the state needed to forward it.
type exchange struct {
	network string // the client's transport, "udp" or "tcp"
	raw     []byte // the query as the client sent it, unless aliased is set
	query   *dns.Msg
	aliased *aliased // set if raw and query ask for the target of an alias in the zone
	client  netip.Addr
	tenant  tenant           // whose share of the limits the query uses
	servers []netip.AddrPort // the upstreams, in the order in which they are asked
	key     cacheKey
	hasKey  bool           // false if the query bypasses the cache
	claimed bool           // the response may fill the cache's entry for key
	cached  []byte         // the response from the cache, or nil
	name    string         // the queried name in the form of screen.Query.Name; set by permit
	verdict screen.Verdict // set by permit
	early   bool           // the query has to wait for the zone first, and may not need the upstreams
	probe   bool           // the query tests an upstream's health, and has no client

	stranger bool // see access.isStranger; set only with early
}

// servfail returns the client's response if the exchange has failed.
func (e *exchange) servfail() []byte { return e.forClient(failure(e.query, dns.RcodeServerFailure)) }

// forwarder forwards queries to upstreams. It is safe for concurrent use.
type forwarder struct {
	upstreams func() []netip.AddrPort
	self      func() []netip.AddrPort                                              // the listen addresses, which are skipped as upstreams
	dial      func(ctx context.Context, network, address string) (net.Conn, error) // may be nil
	timeout   time.Duration
	headStart time.Duration
	streams   *quota // limits the TCP connections to upstreams
	fallbacks *quota // see maxFallbacks
	host      hostAddrs
	health    health
	schedule  schedule
	pool      socketPool
	running   sync.WaitGroup // the probes, and the goroutines of attempts

	mu     sync.Mutex
	calls  map[callKey]*call
	probes context.Context // canceled by close
	cancel context.CancelFunc
}

func newForwarder(c Config, self func() []netip.AddrPort) *forwarder {
	f := &forwarder{
		upstreams: c.Upstreams,
		dial:      c.Dial,
		self:      self,
		timeout:   cmp.Or(c.ForwardTimeout, defaultForwardTimeout),
		headStart: headStart,
		streams:   newQuota(cmp.Or(c.MaxConns, defaultMaxConns)),
		fallbacks: newQuota(maxFallbacks),
		calls:     map[callKey]*call{},
	}
	f.probes, f.cancel = context.WithCancel(context.Background())
	return f
}

// A callKey identifies queries that can share one call.
type callKey struct {
	network  string
	query    string         // the packed query without its ID
	upstream netip.AddrPort // the first upstream, so that a change of upstreams takes effect at once
}

// A call is a forwarded query in flight. Identical queries that arrive before it completes share
// its result, as in package singleflight.
type call struct {
	key     callKey
	race    *race
	waiters []*waiter // guarded by forwarder.mu
}

// A waiter is a query that waits for the result of a call.
type waiter struct {
	done    func(result)
	unwatch func() bool // stops watching the query's context
}

// servers returns the upstreams in the order in which to try them. That is the configured order,
// except that upstreams that are down come last. It omits duplicates and this server's own
// addresses.
func (f *forwarder) servers() []netip.AddrPort {
	var servers, down []netip.AddrPort
	for _, s := range f.upstreams() {
		s = netip.AddrPortFrom(s.Addr().Unmap(), s.Port())
		switch {
		case !s.IsValid() || f.isSelf(s) || slices.Contains(servers, s) || slices.Contains(down, s):
		case f.health.isDown(s, time.Now()):
			down = append(down, s)
		default:
			servers = append(servers, s)
		}
	}
	servers = append(servers, down...)
	return servers[:min(len(servers), maxUpstreams)]
}

// isSelf reports whether an upstream is one of this server's listen addresses, or an address of the host
// that a wildcard listener covers. An address that f.host lacks, for example because it is new, is
// recognized when an attempt connects.
func (f *forwarder) isSelf(s netip.AddrPort) bool {
	if slices.Contains(f.self(), s) {
		return true
	}
	if !f.wildcardCovers(s) {
		return false
	}
	return s.Addr().IsLoopback() || s.Addr().IsUnspecified() || f.host.contains(s.Addr(), time.Now())
}

// wildcardCovers reports whether this server has a wildcard socket for the port and the IP version of an upstream.
func (f *forwarder) wildcardCovers(s netip.AddrPort) bool {
	return slices.ContainsFunc(f.self(), func(own netip.AddrPort) bool {
		hasVersion := own.Addr().Is6() || s.Addr().Is4() // "[::]" also receives IPv4
		return own.Addr().IsUnspecified() && own.Port() == s.Port() && hasVersion
	})
}

// start forwards a query, and calls done once with the best response that arrives within the timeout, or with
// an error if ctx is canceled first. start does not block, and done must not block either. done owns
// result.raw and must set the client's ID in it. result.msg is shared and must not be modified.
//
// If an identical query is already in flight, start uses its response instead. This also breaks
// forwarding loops, in which an upstream sends the query back to this server.
func (f *forwarder) start(ctx context.Context, e *exchange, done func(result)) {
	if len(e.servers) == 0 {
		done(result{err: errNoUpstream})
		return
	}
	key := callKey{e.network, string(e.raw[2:]), e.servers[0]}
	w := &waiter{done: done}
	f.mu.Lock()
	c, joined := f.calls[key]
	if !joined {
		c = &call{key: key}
		c.race = f.newRace(e, func(r result) { f.finish(c, r) })
		f.calls[key] = c
	}
	c.waiters = append(c.waiters, w)
	w.unwatch = context.AfterFunc(ctx, func() { f.leave(c, w, ctx.Err()) })
	f.mu.Unlock()
	if !joined {
		c.race.advance(nil, result{})
	}
}

// do is like start, but waits for the result.
func (f *forwarder) do(ctx context.Context, e *exchange) result {
	results := make(chan result, 1)
	f.start(ctx, e, func(r result) { results <- r })
	return <-results
}

// finish passes the result of a call to its waiters.
func (f *forwarder) finish(c *call, r result) {
	f.mu.Lock()
	waiters := c.waiters
	c.waiters = nil
	if len(waiters) > 0 { // otherwise leave has removed the call, and the key may have a new call
		delete(f.calls, c.key)
	}
	f.mu.Unlock()
	for _, w := range waiters {
		w.unwatch()
		own := r
		own.raw = bytes.Clone(r.raw)
		w.done(own)
	}
}

// leave ends the wait of a query whose context is done. The call is aborted when its last waiter leaves,
// so the quotas for queries also limit the sockets.
func (f *forwarder) leave(c *call, w *waiter, err error) {
	f.mu.Lock()
	i := slices.Index(c.waiters, w)
	if i < 0 { // finish was faster
		f.mu.Unlock()
		return
	}
	c.waiters = slices.Delete(c.waiters, i, i+1)
	last := len(c.waiters) == 0
	if last {
		delete(f.calls, c.key)
	}
	f.mu.Unlock()
	if last {
		c.race.abort()
	}
	w.done(result{err: err})
}

// background is like start for a query that no client waits for. It does nothing after close.
func (f *forwarder) background(e *exchange, done func(result)) {
	f.mu.Lock()
	if f.probes.Err() != nil {
		f.mu.Unlock()
		return
	}
	f.running.Add(1)
	f.mu.Unlock()
	f.start(f.probes, e, func(r result) {
		done(r)
		f.running.Done()
	})
}

// close stops the forwarder's goroutines and closes its sockets. The queries of all clients must have ended.
func (f *forwarder) close() {
	f.mu.Lock()
	f.cancel()
	f.mu.Unlock()
	f.running.Wait()
	f.pool.close()
}
