package main

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/bench/stats"
)

const (
	streamBuffer  = 256 << 10
	packetBatch   = 64
	packetPayload = 64                     // bytes
	floodPayload  = 1200                   // bytes
	socketBuffer  = 4 << 20                // bytes, as far as the system allows
	idleAfter     = 300 * time.Millisecond // from the first byte until the memory of an idle process is read
)

// loadConfig configures a sender or a receiver. A receiver first says the address at which it listens.
type loadConfig struct {
	Addr    netip.AddrPort // of the receiver
	Stack   stackConfig
	Streams int
	Window  time.Duration // for which a receiver counts
}

// begun is what a sender says just before it sends.
type begun struct {
	FirstByte float64 // milliseconds since the stack was opened
	Idle      float64 // MiB; only with a stack of its own
}

// received is what a receiver says after the window, in bytes or packets.
type received struct {
	Rate  float64 // per second
	Total uint64  // including the warm-up
}

// runSink accepts TCP streams, greets each with one byte, and counts what arrives on all of them.
func runSink(ctx context.Context, c loadConfig) error {
	s, err := c.Stack.open(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	l, err := s.listen(c.Addr)
	if err != nil {
		return err
	}
	if err := say(l.Addr().String()); err != nil {
		return err
	}
	var count atomic.Uint64
	for range c.Streams {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		if _, err := conn.Write([]byte{1}); err != nil {
			return err
		}
		go drain(conn, &count)
	}
	return watch(ctx, &count, c.Window)
}

// drain reads a stream as an application would, into user space.
func drain(conn net.Conn, count *atomic.Uint64) {
	buf := make([]byte, streamBuffer)
	for {
		n, err := conn.Read(buf)
		count.Add(uint64(n))
		if err != nil {
			return
		}
	}
}

// watch says how a counter grew during the window. It then waits until ctx ends, so that the load on other
// receivers stays the same.
func watch(ctx context.Context, count *atomic.Uint64, window time.Duration) error {
	var before uint64
	grown := func() (bool, error) { return count.Load() > before, nil }
	// On a busy machine the sender takes its time to begin.
	if err := errors.Join(poll(ctx, grown), backoff.Sleep(ctx, warmUp)); err != nil {
		return err
	}
	before, start := count.Load(), time.Now()
	// A stall makes the window longer, not empty.
	if err := errors.Join(backoff.Sleep(ctx, window), poll(ctx, grown)); err != nil {
		return err
	}
	total := count.Load()
	err := say(received{float64(total-before) / time.Since(start).Seconds(), total})
	<-ctx.Done()
	return err
}

// runSource sends on TCP streams as much as they take, until ctx ends.
func runSource(ctx context.Context, c loadConfig) error {
	start := time.Now()
	s, err := c.Stack.open(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	conns := make([]net.Conn, c.Streams)
	for i := range conns {
		if conns[i], err = s.dial(ctx, "tcp", c.Addr.String()); err != nil {
			return err
		}
		if _, err := conns[i].Read(make([]byte, 1)); err != nil {
			return err
		}
	}
	b := begun{FirstByte: time.Since(start).Seconds() * 1000}
	if c.Stack.own() {
		time.Sleep(idleAfter)
		b.Idle, err = stats.MemoryMiB(os.Getpid(), "VmRSS")
	}
	if err := errors.Join(err, say(b)); err != nil {
		return err
	}
	failed := make(chan error, len(conns))
	for _, conn := range conns {
		go func() { failed <- flood(conn, streamBuffer) }()
	}
	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	return err
}

// flood writes buffers of the given size until a write fails.
func flood(conn net.Conn, size int) (err error) {
	for buf := make([]byte, size); err == nil; {
		_, err = conn.Write(buf)
	}
	return err
}

// runCount counts datagrams.
func runCount(ctx context.Context, c loadConfig) error {
	udp, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(c.Addr))
	if err != nil {
		return err
	}
	defer udp.Close()
	_ = udp.SetReadBuffer(socketBuffer) // else the default does
	if err := say(udp.LocalAddr().String()); err != nil {
		return err
	}
	var packets atomic.Uint64
	go func() {
		in, msgs := ipv4.NewPacketConn(udp), messages(2*packetPayload)
		for {
			n, err := in.ReadBatch(msgs, 0)
			if err != nil {
				return
			}
			packets.Add(uint64(n))
		}
	}()
	return watch(ctx, &packets, c.Window)
}

// blaster returns a sender of datagrams with the given payload size.
func blaster(size int) func(context.Context, loadConfig) error {
	return func(ctx context.Context, c loadConfig) error { return runBlast(ctx, c, size) }
}

// runBlast sends datagrams without a limit, until ctx ends. What the kernel does not take it loses.
func runBlast(ctx context.Context, c loadConfig, size int) error {
	udp, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(c.Addr))
	if err != nil {
		return err
	}
	defer udp.Close()
	if err := say(begun{}); err != nil {
		return err
	}
	out, msgs := ipv4.NewPacketConn(udp), messages(size)
	for ctx.Err() == nil {
		_, err := out.WriteBatch(msgs, 0)
		if err != nil && !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.ECONNREFUSED) {
			return err
		}
	}
	return nil
}

func messages(size int) []ipv4.Message {
	msgs := make([]ipv4.Message, packetBatch)
	for i := range msgs {
		msgs[i].Buffers = [][]byte{make([]byte, size)}
	}
	return msgs
}

// runSpin keeps threads busy.
func runSpin(ctx context.Context, threads int) error {
	runtime.GOMAXPROCS(threads + 1)
	for range threads {
		go func() {
			for ctx.Err() == nil {
			}
		}()
	}
	<-ctx.Done()
	return nil
}
