package dnsrelay

import (
	"bytes"
	"context"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	// maxQueries and maxConns limit the UDP queries and the TCP connections in progress in one container.
	// Further queries are dropped, and further connections are closed.
	maxQueries, maxConns = 1024, 256
	// maxPipelined limits the queries in progress on one TCP connection. Further queries wait.
	maxPipelined = 32
	maxDatagram  = 4096
	// timeout limits the wait for a response, and for the next query of a connection. It is longer than the
	// timeouts of clients, and than the 4 seconds that Docker gives each of three upstreams.
	timeout = 15 * time.Second
	// failurePause is the time until a socket is tried again after a failure.
	failurePause = 50 * time.Millisecond
)

// spawn runs f in a goroutine, unless the semaphore is full.
func (r *Relay) spawn(semaphore chan struct{}, f func()) (ok bool) {
	select {
	case semaphore <- struct{}{}:
	default:
		return false
	}
	r.running.Go(func() {
		defer func() { <-semaphore }()
		f()
	})
	return true
}

// interruptReads makes the reads of conn fail when the relay stops reading. Responses can still be written.
func (r *Relay) interruptReads(conn net.Conn) (stop func() bool) {
	return context.AfterFunc(r.reading, func() { _ = conn.SetReadDeadline(time.Now()) })
}

func (r *Relay) serveUDP(conn *net.UDPConn) {
	defer r.interruptReads(conn)()
	buf, local := make([]byte, maxDatagram), conn.LocalAddr().(*net.UDPAddr).AddrPort()
	for r.reading.Err() == nil {
		n, client, err := conn.ReadFromUDPAddrPort(buf)
		if err != nil {
			_ = backoff.Sleep(r.reading, failurePause)
			continue
		}
		raw := bytes.Clone(buf[:n])
		r.spawn(r.queries, func() {
			server, err := r.kernel.original(syscall.IPPROTO_UDP, local, client)
			if err != nil {
				return
			}
			q := r.parse(raw, "udp", server)
			if q == nil {
				return
			}
			if response := r.respond(q); response != nil {
				_, _ = conn.WriteToUDPAddrPort(response, client) // the client repeats its query
			}
		})
	}
}

func (r *Relay) serveTCP(l *net.TCPListener) {
	defer context.AfterFunc(r.reading, func() { _ = l.SetDeadline(time.Now()) })()
	for r.reading.Err() == nil {
		conn, err := l.Accept()
		if err != nil {
			_ = backoff.Sleep(r.reading, failurePause)
		} else if !r.spawn(r.conns, func() { r.serveConn(conn) }) {
			_ = conn.Close()
		}
	}
}

// serveConn answers each query of a connection as soon as its response is known (RFC 7766, section 6.2.1.1).
func (r *Relay) serveConn(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(r.answering, func() { _ = conn.Close() })()
	defer r.interruptReads(conn)()
	server, err := r.kernel.original(syscall.IPPROTO_TCP, conn.LocalAddr().(*net.TCPAddr).AddrPort(), conn.RemoteAddr().(*net.TCPAddr).AddrPort())
	if err != nil {
		return
	}
	var pending sync.WaitGroup
	defer pending.Wait()
	var writing sync.Mutex
	pipeline := make(chan struct{}, maxPipelined)
	for client := (&dns.Conn{Conn: conn}); r.reading.Err() == nil; {
		_ = conn.SetReadDeadline(time.Now().Add(timeout)) // fails only if closed, and then so does the read
		raw, err := client.ReadMsgHeader(nil)
		if err != nil {
			return
		}
		q := r.parse(raw, "tcp", server)
		if q == nil {
			return
		}
		if q.IsTransfer() { // the response consists of many messages
			pending.Wait()
			q.exchange(r.answering, server, func(response []byte) bool { return send(client, response) })
			return
		}
		pipeline <- struct{}{}
		pending.Go(func() {
			defer func() { <-pipeline }()
			response := r.respond(q)
			writing.Lock()
			defer writing.Unlock()
			if response != nil && !send(client, response) { // it is nil only if the relay has stopped reading
				_ = conn.Close()
			}
		})
	}
}

func send(to *dns.Conn, message []byte) (ok bool) {
	if message == nil {
		return false
	}
	_ = to.SetWriteDeadline(time.Now().Add(timeout))
	_, err := to.Write(message)
	return err == nil
}

// respond returns the response to a query. If no server can be reached, the response is SERVFAIL, because the
// client would otherwise wait for a timeout before it asks its next server. A relay that is stopping
// returns nil instead, so that the client repeats the query for the next run.
func (r *Relay) respond(q *Query) []byte {
	response := r.cfg.Respond(r.answering, q)
	if response == nil && r.reading.Err() == nil {
		return q.reject(dns.RcodeServerFailure)
	}
	return response
}
