package trace

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
	"github.com/overweave/overweave/examples/weaver/internal/ping"
)

const (
	// probeTime is how long a probe waits for its answer. TCP repeats its first packet after a second.
	probeTime = 1500 * time.Millisecond
	pings     = 2 // the first may be lost while a path is established
	portTries = 10
)

// probe sends a packet from a container of this host.
func (a *Agent) probe(ctx context.Context, r watchRequest) (o outcome, err error) {
	att, err := a.source(r)
	if err != nil {
		return o, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	o.Flow = capture.Flow{From: r.From.Addr, To: r.To.Addr, Protocol: r.Number, ToPort: r.Port}
	err = within(att, func() error {
		switch r.Number {
		case capture.TCP:
			return o.dial(ctx, "tcp")
		case capture.UDP:
			return o.dial(ctx, "udp")
		}
		return o.ping(ctx, r.Size)
	})
	var late net.Error
	switch {
	case errors.Is(err, unix.ECONNREFUSED):
		o.Refused = true
	case err == nil, errors.Is(err, ping.ErrNoAnswer), errors.As(err, &late) && late.Timeout(), errors.Is(err, unix.EHOSTUNREACH):
		// without an answer, the points at which the probe was seen say more
	case errors.Is(err, unix.EMSGSIZE):
		o.Error = "the packet is larger than the container's MTU for this path"
	default:
		o.Error = err.Error()
	}
	return o, nil
}

func (o *outcome) ping(ctx context.Context, size int) error {
	p, err := ping.New(o.Flow.To)
	if err != nil {
		return err
	}
	defer p.Close()
	if size > 0 {
		if err := p.Size(size); err != nil {
			return err
		}
	}
	for range pings {
		o.Flow.FromPort, o.Flow.ToPort = p.ID, p.Seq+1
		if o.Answer, err = p.Ping(ctx, o.Flow.To); err == nil {
			return nil
		}
	}
	return err
}

// dial connects by TCP, or sends a datagram by UDP and waits for the answer. It selects the source port, by which the packets are
// recognized.
func (o *outcome) dial(ctx context.Context, network string) error {
	var conn net.Conn
	start, err := time.Now(), error(unix.EADDRINUSE)
	for try := 0; try < portTries && errors.Is(err, unix.EADDRINUSE); try++ {
		o.Flow.FromPort = uint16(32768 + rand.IntN(28000)) // in the range of ephemeral ports
		local := netip.AddrPortFrom(o.Flow.From, o.Flow.FromPort)
		d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(local)}
		if network == "udp" {
			d.LocalAddr = net.UDPAddrFromAddrPort(local)
		}
		conn, err = d.DialContext(ctx, network, netip.AddrPortFrom(o.Flow.To, o.Flow.ToPort).String())
	}
	if err == nil {
		defer conn.Close()
		if network == "udp" {
			err = exchange(ctx, conn)
		}
	}
	if err == nil || errors.Is(err, unix.ECONNREFUSED) {
		o.Answer = time.Since(start)
	}
	return err
}

// exchange sends a datagram and waits for another one.
func exchange(ctx context.Context, conn net.Conn) error {
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return err
		}
	}
	if _, err := conn.Write([]byte("overweave trace")); err != nil {
		return err
	}
	_, err := conn.Read(make([]byte, 1))
	return err
}
