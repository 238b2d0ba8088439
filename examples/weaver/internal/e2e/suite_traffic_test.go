package e2e

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
)

const (
	// payloadMarker is the text that the watcher looks for on the underlay. It is also a valid DNS label.
	payloadMarker = "confidential"
	// distinctSize is a payload size that sets datagrams apart from probes and from labtest.Stream's segments,
	// even when they are encrypted.
	distinctSize = 1000
	// receiveTimeout is short, so that a test notices soon when a broken path has recovered.
	receiveTimeout = 250 * time.Millisecond
)

func markedPayload(size int) []byte {
	return bytes.Repeat([]byte(payloadMarker), size/len(payloadMarker)+1)[:size]
}

// A udpEcho is a UDP client and its echo server. Both are closed when the test ends.
type udpEcho struct {
	client   net.Conn
	server   net.PacketConn
	sequence uint32        // of the last datagram
	missed   uint32        // the last sequence number that timed out; 0 after the timeout has doubled
	timeout  time.Duration // after which a datagram counts as lost
}

func newUDPEcho(t *testing.T, from, to *lab.Namespace, addr netip.Addr) *udpEcho {
	t.Helper()
	server, err := to.ListenPacket("udp", netip.AddrPortFrom(addr, 0).String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		buf := make([]byte, 1<<16)
		for n, sender, err := server.ReadFrom(buf); err == nil; n, sender, err = server.ReadFrom(buf) {
			_, _ = server.WriteTo(buf[:n], sender)
		}
	}()
	client, err := from.DialContext(t.Context(), "udp", server.LocalAddr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return &udpEcho{client: client, server: server, timeout: receiveTimeout}
}

// echoBetween connects the containers of two hosts over IPv4.
func (c *pathCluster) echoBetween(from, to *pathHost) *udpEcho {
	c.t.Helper()
	return newUDPEcho(c.t, from.container, to.container, to.addr.Addr())
}

// roundTrip sends one datagram, and reports whether it is echoed. It overwrites the end of the payload
// with a sequence number, so that late and duplicate echoes do not count.
//
// An echo that arrives after its timeout shows that the path is slow rather than lossy, as in an emulated
// kernel on a busy machine. The timeout then doubles, like TCP's retransmission timeout.
func (e *udpEcho) roundTrip(payload []byte) bool {
	e.sequence++
	sequenceAt := len(payload) - 4
	binary.BigEndian.PutUint32(payload[sequenceAt:], e.sequence)
	if _, err := e.client.Write(payload); err != nil {
		return false
	}
	sent := time.Now()
	for buf := make([]byte, len(payload)+1); ; {
		_ = e.client.SetReadDeadline(sent.Add(e.timeout))
		n, err := e.client.Read(buf)
		switch {
		case err != nil:
			e.missed = e.sequence
			return false
		case bytes.Equal(buf[:n], payload):
			return true
		case n == len(payload) && binary.BigEndian.Uint32(buf[sequenceAt:]) <= e.missed:
			e.timeout, e.missed = 2*e.timeout, 0
		}
	}
}

// receives reads datagrams for a short time, and reports whether the wanted datagram is among them.
func receives(conn net.Conn, want []byte) bool {
	_ = conn.SetReadDeadline(time.Now().Add(receiveTimeout))
	for buf := make([]byte, len(want)+1); ; {
		n, err := conn.Read(buf)
		if err != nil || bytes.Equal(buf[:n], want) {
			return err == nil
		}
	}
}

// startTraffic sends marked datagrams in both directions between the containers of hosts a and b until the
// scenario ends. Unlike TCP, it does not back off during a fault, so it also exposes brief leaks. The
// returned function waits until more datagrams have been sent, whether or not they arrive.
func (c *pathCluster) startTraffic() (awaitSent func()) {
	t, e, payload := c.t, c.echoBetween(c.a, c.b), markedPayload(200)
	var sent atomic.Int64
	var sender sync.WaitGroup
	t.Cleanup(sender.Wait)
	sender.Go(func() {
		for tick := time.Tick(50 * time.Millisecond); t.Context().Err() == nil; <-tick {
			// Errors are expected while the path is broken.
			_, _ = e.client.Write(payload)
			_, _ = e.server.WriteTo(payload, e.client.LocalAddr())
			sent.Add(1)
		}
	})
	return func() {
		want := sent.Load() + 10
		waitFor(t, func() bool { return sent.Load() >= want })
	}
}
