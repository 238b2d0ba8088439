// Package ping measures round-trip times with ICMP.
package ping

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
)

const (
	timeout = time.Second
	// headers is the length of the headers of IPv4 and ICMP.
	headers = 28
	// headers6 is the same for IPv6.
	headers6 = 48
)

// ErrNoAnswer is wrapped by the error from [Pinger.Ping] when the request times out.
var ErrNoAnswer = errors.New("no answer")

// Pinger sends ICMP echo requests from the network namespace in which it was created. The caller must close it.
type Pinger struct {
	// ID and Seq identify the most recent request. Seq is incremented before each request.
	ID, Seq uint16

	size int // 0: the minimum
	conn *net.IPConn
	v6   bool
}

// New returns a pinger for the IP family of addr, in the network namespace of the calling thread.
func New(addr netip.Addr) (*Pinger, error) {
	network, name := "ip4:icmp", "ICMP"
	if addr.Is6() {
		network, name = "ip6:ipv6-icmp", "ICMPv6"
	}
	conn, err := net.ListenIP(network, nil)
	if err != nil {
		return nil, fmt.Errorf("open %s socket: %w", name, err)
	}
	return &Pinger{conn: conn, ID: uint16(rand.Uint32()), v6: addr.Is6()}, nil
}

// Size sets the length of requests in bytes, including the IP and ICMP headers, and disables
// fragmentation. If the path MTU is smaller, Ping fails with an error that wraps
// [syscall.EMSGSIZE].
func (p *Pinger) Size(bytes int) error {
	raw, err := p.conn.SyscallConn()
	if err != nil {
		return err
	}
	var set error
	err = raw.Control(func(fd uintptr) {
		if p.v6 {
			set = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO)
			return
		}
		set = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
	})
	p.size = bytes
	return errors.Join(err, set)
}

// Close releases the socket.
func (p *Pinger) Close() error { return p.conn.Close() }

// Ping sends a request and returns the round-trip time. It waits at most one second for the reply.
func (p *Pinger) Ping(ctx context.Context, to netip.Addr) (time.Duration, error) {
	p.Seq++
	payload := binary.BigEndian.AppendUint64([]byte("overweave"), uint64(time.Now().UnixNano()))
	kind, overhead := icmp.Type(ipv4.ICMPTypeEcho), headers
	if p.v6 {
		kind, overhead = ipv6.ICMPTypeEchoRequest, headers6
	}
	if more := p.size - overhead - len(payload); more > 0 {
		payload = append(payload, make([]byte, more)...)
	}
	request := icmp.Message{Type: kind, Body: &icmp.Echo{ID: int(p.ID), Seq: int(p.Seq), Data: payload}}
	packet, err := request.Marshal(nil)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	deadline := start.Add(timeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	if err := p.conn.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	if _, err := p.conn.WriteTo(packet, &net.IPAddr{IP: to.AsSlice()}); err != nil {
		return 0, fmt.Errorf("ping %s: %w", to, err)
	}
	buf := make([]byte, 1<<16)
	for {
		n, _, err := p.conn.ReadFrom(buf)
		if err != nil {
			return 0, fmt.Errorf("ping %s: %w: %w", to, ErrNoAnswer, err)
		}
		if p.isAnswer(buf[:n], payload) {
			return time.Since(start), nil
		}
	}
}

// isAnswer reports whether packet is the reply to the last request. A raw socket also receives the replies for other processes.
func (p *Pinger) isAnswer(packet, payload []byte) bool {
	reply := icmp.Type(ipv4.ICMPTypeEchoReply)
	if p.v6 {
		reply = ipv6.ICMPTypeEchoReply
	}
	m, err := icmp.ParseMessage(reply.Protocol(), packet)
	if err != nil || m.Type != reply {
		return false
	}
	echo, ok := m.Body.(*icmp.Echo)
	return ok && echo.ID == int(p.ID) && echo.Seq == int(p.Seq) && bytes.Equal(echo.Data, payload)
}
