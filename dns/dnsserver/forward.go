package dnsserver

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// headStart is how long an upstream has for an answer before the next one is asked too, and a query over UDP is repeated.
	headStart = time.Second
	// maxUpstreams is how many upstreams are asked for one query.
	maxUpstreams = 8
)

var (
	errNoUpstream = errors.New("no upstream resolver")
	errMismatch   = errors.New("response does not match the query")
	errSelf       = errors.New("upstream is this server")
)

// forwarder forwards queries to upstreams. It is safe for concurrent use.
type forwarder struct {
	upstreams func() []netip.AddrPort
	self      func() []netip.AddrPort                                              // the listen addresses, which are never asked
	dial      func(ctx context.Context, network, address string) (net.Conn, error) // may be nil
	timeout   time.Duration
	headStart time.Duration
	health    health
	buffers   sync.Pool // of *[maxDatagram]byte, for responses

	mu    sync.Mutex
	calls map[callKey]*call
}

// A callKey identifies equal queries.
type callKey struct {
	network  string
	query    string         // without its ID
	upstream netip.AddrPort // the first, so that a change of the upstreams takes effect at once
}

// call is a query to the upstreams, shared by all equal queries of that time (singleflight).
type call struct {
	waiting int           // how many queries wait for the answer; guarded by mu of the forwarder
	done    chan struct{} // closed when result is valid
	result  result
}

// servers returns the upstreams in the order in which they are asked: that of the file, with those that are down at the end.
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

// isSelf reports whether an upstream is this server, as far as its address tells. ask detects the other cases.
func (f *forwarder) isSelf(s netip.AddrPort) bool {
	local := s.Addr().IsLoopback() || s.Addr().IsUnspecified()
	return slices.Contains(f.self(), s) || local && f.listensEverywhere(s.Port())
}

// listensEverywhere reports whether this server has bound port on the wildcard address.
func (f *forwarder) listensEverywhere(port uint16) bool {
	return slices.ContainsFunc(f.self(), func(a netip.AddrPort) bool { return a.Addr().IsUnspecified() && a.Port() == port })
}

// do returns the response to a query within the timeout. The caller may modify the result's bytes, which
// lack the client's ID, but not its parsed message. If an equal query is being forwarded, do waits for
// that response. This also ends loops, where an upstream forwards the query back to us.
func (f *forwarder) do(ctx context.Context, e *exchange) result {
	if len(e.servers) == 0 {
		return result{err: errNoUpstream}
	}
	key := callKey{e.network, string(e.raw[2:]), e.servers[0]}
	f.mu.Lock()
	l, joined := f.calls[key]
	if !joined {
		l = &call{done: make(chan struct{})}
		f.calls[key] = l
	}
	l.waiting++
	f.mu.Unlock()
	if !joined {
		l.result = f.askAll(ctx, e)
		f.mu.Lock()
		delete(f.calls, key)
		f.mu.Unlock()
		close(l.done)
	}
	select {
	case <-l.done:
	case <-ctx.Done():
		return result{err: ctx.Err()}
	}
	r := l.result
	r.raw = bytes.Clone(r.raw)
	return r
}

// askAll asks the upstreams.
func (f *forwarder) askAll(ctx context.Context, e *exchange) result {
	r := &race{f: f, e: e, err: errNoUpstream}
	if r.run(ctx); r.best.rank == failed {
		return result{err: r.err}
	}
	if r.best.raw, r.err = e.relay(r.best); r.err != nil {
		return result{err: r.err}
	}
	return r.best
}
