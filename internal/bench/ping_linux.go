package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/packet/checksum"
)

const (
	pingWait = time.Second
	echoID   = 0x6f77
)

var (
	eightStreams = flow{0, "source", "sink", 8}
	udpFlood     = flow{0, "flood", "count", 1}

	loadedFigure        = figure{"loaded", "µs", "median ping round trip while one TCP stream runs", true, delayBeside(oneStream)}
	loadedStreamsFigure = figure{"loaded-8", "µs", "median ping round trip while 8 TCP streams run", true, delayBeside(eightStreams)}
	floodedFigure       = figure{"flooded", "µs", "median ping round trip during a flood of 1,200-byte UDP payloads", true, delayBeside(udpFlood)}
	floodFigure         = figure{"flood", "Mbit/s", "1,200-byte UDP payloads received, the sender not limited", false, measureFlood}
	answeredFigure      = figure{"answered", "%", "pings that are answered during that flood", false, measureAnswered}
)

var errNoReply = errors.New("no answer")

// An echoSocket sends echo requests from the first container to the second. It waits in the kernel, so that
// the runtime has no part in the result.
type echoSocket struct {
	fd  int
	to  unix.Sockaddr
	seq uint16 // of the last request
}

// withEchoSocket calls f with an echoSocket, and closes it.
func (p *pair) withEchoSocket(f func(*echoSocket) error) error {
	p.lastPing += 1 << 12 // late replies to an earlier echoSocket must not count
	s := &echoSocket{to: &unix.SockaddrInet4{Addr: p.addrs[1].As4()}, seq: p.lastPing}
	err := p.containers[0].Do(func() (err error) {
		s.fd, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMP)
		return err
	})
	if err != nil {
		return fmt.Errorf("socket for ping: %w", err)
	}
	defer unix.Close(s.fd)
	return f(s)
}

// send sends the next request.
func (s *echoSocket) send() error {
	const echoRequest = 8
	s.seq++
	packet := make([]byte, 64)
	packet[0] = echoRequest
	binary.BigEndian.PutUint16(packet[4:], echoID)
	binary.BigEndian.PutUint16(packet[6:], s.seq)
	binary.BigEndian.PutUint16(packet[2:], checksum.Final(checksum.Sum(packet, 0)))
	return unix.Sendto(s.fd, packet, 0, s.to)
}

// receive returns the sequence number of the next reply, or errNoReply at the deadline.
func (s *echoSocket) receive(deadline time.Time) (seq uint16, err error) {
	const ipHeader, echoReply = 20, 0 // IP options are not used here
	var buf [128]byte
	for {
		timeout := unix.NsecToTimespec(max(0, time.Until(deadline)).Nanoseconds())
		ready, err := unix.Ppoll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}}, &timeout, nil)
		n := 0
		if ready > 0 {
			n, err = unix.Read(s.fd, buf[:])
		}
		switch icmp := buf[ipHeader:]; {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 0, err
		case ready == 0:
			return 0, errNoReply
		case n >= ipHeader+8 && icmp[0] == echoReply && binary.BigEndian.Uint16(icmp[4:]) == echoID:
			return binary.BigEndian.Uint16(icmp[6:]), nil
		}
	}
}

// pings sends a request every pingInterval, whether or not earlier requests were answered. It returns the
// round trips of the answered requests in microseconds.
func (p *pair) pings(ctx context.Context, count int) (trips []float64, err error) {
	err = p.withEchoSocket(func(s *echoSocket) error {
		sent := map[uint16]time.Time{}
		for i := range count {
			start := time.Now()
			if err := errors.Join(s.send(), ctx.Err()); err != nil {
				return err
			}
			sent[s.seq] = start
			last, deadline := i == count-1, start.Add(pingInterval)
			if last {
				deadline = start.Add(pingWait)
			}
			for !last || len(sent) > 0 {
				seq, err := s.receive(deadline)
				if errors.Is(err, errNoReply) {
					break
				} else if err != nil {
					return err
				}
				if at, ok := sent[seq]; ok {
					trips = append(trips, float64(time.Since(at).Nanoseconds())/1000)
					delete(sent, seq)
				}
			}
		}
		return nil
	})
	if err == nil && len(trips) == 0 {
		err = fmt.Errorf("ping %s: %w", p.addrs[1], errNoReply)
	}
	return trips, err
}

// ping returns the median round trip of count pings in microseconds. It fails if a ping is lost.
func (p *pair) ping(ctx context.Context, count int) (float64, error) {
	trips, err := p.pings(ctx, count)
	if err == nil && len(trips) < count {
		err = fmt.Errorf("ping %s: %d of %d requests were answered", p.addrs[1], len(trips), count)
	}
	return stats.Median(trips), err
}

// pingBeside pings while a load takes all that it gets. It returns the round trips and the number of requests.
func (p *pair) pingBeside(ctx context.Context, window time.Duration, load flow) (trips []float64, count int, err error) {
	var loading errgroup.Group
	loading.Go(func() error {
		_, err := p.carry(ctx, window+warmUp, load)
		return err
	})
	_ = backoff.Sleep(ctx, 2*warmUp) // the load reports a cancellation
	count = max(1, int(window/pingInterval))
	trips, err = p.pings(ctx, count)
	return trips, count, errors.Join(err, loading.Wait())
}

func delayBeside(load flow) func(context.Context, *pair, time.Duration) (float64, error) {
	return func(ctx context.Context, p *pair, window time.Duration) (float64, error) {
		trips, _, err := p.pingBeside(ctx, window, load)
		return stats.Median(trips), err
	}
}

func measureAnswered(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	trips, count, err := p.pingBeside(ctx, window, udpFlood)
	return 100 * float64(len(trips)) / float64(count), err
}

func measureFlood(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	c, err := p.carry(ctx, window, udpFlood)
	return c.Rate * floodPayload * 8 / 1e6, err
}
