package dnsserver

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"
)

// An attempt is a query to one upstream over one transport. Every attempt has a random ID and its own
// random source port, so that a forged response must guess both (RFC 5452, section 9.2).
//
// An attempt uses a socket of the pool if it can. Otherwise, as for TCP and with Config.Dial, it has
// a goroutine. Its race's mutex guards the fields that change after start.
type attempt struct {
	race    *race
	place   int // the upstream's index in exchange.servers
	network string
	query   []byte // as it is sent

	socket   *pooledSocket // nil if the attempt has a goroutine
	repeatAt time.Time     // when socket sends the query again

	ctx    context.Context // of the goroutine
	cancel context.CancelFunc
	quota  *quota // the quota of slot
	slot   *grant // nil for UDP
}

func (a *attempt) server() netip.AddrPort { return a.race.e.servers[a.place] }

// isFallback reports whether the attempt retries a UDP query over TCP.
func (a *attempt) isFallback() bool { return a.network != a.race.e.network }

// reserve takes the slot that a TCP connection needs, and reports whether the attempt may start.
func (a *attempt) reserve() bool {
	f := a.race.f
	if a.network == "udp" && f.dial == nil && canPool(a.server()) {
		return true
	}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	if a.network == "udp" {
		return true
	}
	a.quota = f.streams
	if a.isFallback() && !f.health.blocksUDP(a.server()) {
		a.quota = f.fallbacks
	}
	a.slot = a.quota.take(a.race.e.tenant, a.cancel)
	return a.slot != nil
}

// start sends a query. Unless it fails, the result reaches race.advance from another goroutine. In
// either case the caller must call stop, once.
func (a *attempt) start(query []byte, now time.Time) (err error) {
	f := a.race.f
	a.query = bytes.Clone(query)
	_, _ = rand.Read(a.query[:2]) // never returns an error
	if a.ctx != nil {
		f.running.Go(func() { a.race.advance(a, a.ask()) })
		return nil
	}
	a.socket, err = f.pool.connect(a.server(), a.receive)
	if err != nil {
		return err
	}
	if f.wildcardCovers(a.server()) && a.socket.localAddr() == a.server().Addr() {
		return errSelf
	}
	a.repeatAt = now.Add(a.race.headStart)
	return a.socket.send(a.query)
}

// retransmit repeats the query on a pooled socket if that is due, and returns when it is due next. It
// returns zero for an attempt with a goroutine, which retransmits by itself.
func (a *attempt) retransmit(now time.Time) time.Time {
	if a.socket != nil && !now.Before(a.repeatAt) {
		a.repeatAt = now.Add(a.race.headStart)
		_ = a.socket.send(a.query) // an attempt that can no longer send times out
	}
	return a.repeatAt
}

// receive handles a datagram or an error from a pooled socket.
func (a *attempt) receive(datagram []byte, err error) {
	res := result{err: err}
	if err == nil {
		res = a.parse(datagram)
	}
	if !errors.Is(res.err, errMismatch) {
		a.race.advance(a, res)
	}
}

// stop releases the attempt's socket and slot.
func (a *attempt) stop() {
	if a.socket != nil {
		a.race.f.pool.release(a.socket)
	}
	if a.cancel != nil {
		a.cancel()
	}
	if a.slot != nil {
		a.quota.release(a.slot)
	}
}

// ask dials the upstream, sends the query, and waits for the response until the attempt is canceled.
func (a *attempt) ask() result {
	f := a.race.f
	dial := f.dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	conn, err := dial(a.ctx, a.network, a.server().String())
	if err != nil {
		return result{err: err}
	}
	defer conn.Close()
	defer context.AfterFunc(a.ctx, func() { _ = conn.Close() })()
	if f.wildcardCovers(a.server()) && sameHost(conn) {
		return result{err: errSelf}
	}
	if a.network == "tcp" {
		return a.overStream(conn)
	}
	return a.overDatagrams(conn)
}

// sameHost reports whether both ends of conn have the same IP address, which is the case when a
// host connects to one of its own addresses.
func sameHost(conn net.Conn) bool {
	type ipAddr interface{ AddrPort() netip.AddrPort }
	local, ok1 := conn.LocalAddr().(ipAddr)
	remote, ok2 := conn.RemoteAddr().(ipAddr)
	return ok1 && ok2 && local.AddrPort().Addr() == remote.AddrPort().Addr()
}

func (a *attempt) overStream(conn net.Conn) result {
	if err := writeMessage(conn, a.query); err != nil {
		return result{err: err}
	}
	raw, err := readMessage(conn)
	if err != nil {
		return result{err: err}
	}
	return a.parse(raw)
}

// overDatagrams retransmits the query until a response arrives or conn is closed.
func (a *attempt) overDatagrams(conn net.Conn) result {
	buf := make([]byte, responseBuffer)
	for {
		if _, err := conn.Write(a.query); err != nil {
			return result{err: err}
		}
		_ = conn.SetReadDeadline(time.Now().Add(a.race.headStart)) // fails only if closed, and then so does the read
		if res := a.readDatagrams(conn, buf); !errors.Is(res.err, os.ErrDeadlineExceeded) {
			return res
		}
	}
}

// readDatagrams returns the first datagram that matches the query.
func (a *attempt) readDatagrams(conn net.Conn, buf []byte) result {
	for {
		n, err := conn.Read(buf)
		if err != nil && n < len(buf) { // Windows reports an error for a datagram that exceeds the buffer
			return result{err: err}
		}
		if res := a.parse(buf[:n]); !errors.Is(res.err, errMismatch) {
			return res
		}
	}
}

func (a *attempt) parse(raw []byte) result {
	return parseResponse(raw, a.network, [2]byte(a.query), a.race.e.query)
}
