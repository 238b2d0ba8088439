package dnsserver

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	firstQueryTimeout = 2 * time.Second // for reading the first query of a connection
	idleTimeout       = 8 * time.Second // for reading each further query, from the last query or response
	writeTimeout      = 2 * time.Second
	maxConnQueries    = 128
	// maxPipelined is the number of queries of one connection that may wait for upstreams or for the zone.
	// After one more such query, the server stops reading the connection until a response has been sent.
	maxPipelined = 32
	// maxStrangerConns limits the connections of strangers that get only REFUSED. A few suffice to tell a
	// misconfigured client why it gets no answers.
	maxStrangerConns = 16
)

// serveTCP accepts connections until the socket is closed or interrupted, and serves each connection in a goroutine of wg.
func (s *Server) serveTCP(reading, ctx context.Context, wg *sync.WaitGroup, sockets *Sockets) error {
	for {
		conn, err := sockets.tcp.AcceptTCP()
		if err != nil {
			if err := s.pause(ctx, err); err != nil {
				return err
			}
			continue
		}
		c := &clientConn{server: s, conn: conn, client: clientOf(conn.RemoteAddr().(*net.TCPAddr).AddrPort())}
		c.stranger = s.access.isStranger(c.client, sockets)

		// Strangers have so many addresses that fair sharing would give them every slot.
		c.quota = s.conns
		if !s.access.mayUseZone(c.client, c.stranger) {
			c.quota = s.strangers
		}

		ctx, cancel := context.WithCancel(ctx)
		c.cancel = cancel
		c.slot = c.quota.take(s.tenantOf(c.client), cancel)
		if c.slot == nil {
			s.counts.refused.Add(1)
			cancel()
			_ = conn.Close()
			continue
		}
		wg.Go(func() {
			c.serve(reading, ctx)
			if c.quota.release(c.slot) {
				s.counts.refused.Add(1)
			}
		})
	}
}

// A clientConn is a client's TCP connection.
type clientConn struct {
	server   *Server
	conn     *net.TCPConn
	client   netip.Addr
	stranger bool
	quota    *quota // the source of slot
	slot     *grant
	cancel   context.CancelFunc // closes the connection, and abandons its queries
	idle     *time.Timer        // stops the reading of queries

	writing sync.Mutex
}

// serve answers queries, each as soon as its response is known (RFC 7766, section 6.2.1.1), and then closes the
// connection. When reading is done, it still answers the queries that it has read. It also waits
// for the first query of a new connection, because that query is on the way.
func (c *clientConn) serve(reading, ctx context.Context) {
	defer c.cancel()
	defer c.conn.Close()
	defer context.AfterFunc(ctx, func() { _ = c.conn.Close() })()
	stopReading := func() { _ = c.conn.SetReadDeadline(longAgo) } // fails only if closed
	c.idle = time.AfterFunc(firstQueryTimeout, stopReading)
	defer c.idle.Stop()
	raw, err := readMessage(c.conn)
	if err != nil {
		return
	}
	defer context.AfterFunc(reading, stopReading)()
	var pending sync.WaitGroup
	defer pending.Wait()
	pipeline := make(chan struct{}, maxPipelined)
	for range maxConnQueries - 1 {
		if !c.handle(ctx, raw, &pending, pipeline) {
			return
		}
		raw, err = readMessage(c.conn)
		if err != nil {
			return
		}
	}
	c.handle(ctx, raw, &pending, pipeline)
	pending.Wait()
	// The client may have sent further queries. Closing a socket with unread data resets the connection,
	// which would discard the responses that the client has not received yet.
	c.idle.Reset(writeTimeout)
	_ = c.conn.CloseWrite()
	_, _ = io.CopyN(io.Discard, c.conn, 1<<20)
}

// handle answers a query, or starts a goroutine in pending that answers it. It returns false if the message
// is not a query.
func (c *clientConn) handle(ctx context.Context, raw []byte, pending *sync.WaitGroup, pipeline chan struct{}) bool {
	c.idle.Reset(idleTimeout)
	c.quota.touch(c.slot)
	response, forward := c.server.reply(raw, "tcp", c.client, c.stranger)
	if forward == nil {
		c.send(ctx, response)
		return response != nil
	}
	pipeline <- struct{}{}
	pending.Go(func() {
		responses := make(chan []byte, 1)
		c.server.dispatch(ctx, forward, func(response []byte) { responses <- response })
		c.send(ctx, <-responses)
		<-pipeline
	})
	return true
}

// send writes a response, and closes the connection if that fails.
func (c *clientConn) send(ctx context.Context, response []byte) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if response == nil || ctx.Err() != nil {
		return
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	if writeMessage(c.conn, response) != nil {
		c.cancel()
	}
	c.idle.Reset(idleTimeout)
}

// readMessage reads a DNS message with the two-byte length prefix that is used over TCP.
func readMessage(r io.Reader) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	msg := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(r, msg)
	return msg, err
}

// writeMessage writes a DNS message with the two-byte length prefix that is used over TCP.
func writeMessage(w io.Writer, msg []byte) error {
	_, err := w.Write(slices.Concat(binary.BigEndian.AppendUint16(nil, uint16(len(msg))), msg))
	return err
}
