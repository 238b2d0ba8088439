package labtest

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

const (
	streamPatience = time.Minute           // how long to wait for a stalled stream
	streamPace     = 25 * time.Millisecond // between writes; a faster stream would overload a guest
	streamPiece    = 2 << 10               // bytes per write: more than one segment
	streamSome     = 4 * streamPiece       // bytes that GoOn waits for
)

// Stream is a TCP connection between two namespaces that continuously carries small amounts of data.
// It is closed when the test finishes. Only the test's goroutine may call the methods.
type Stream struct {
	t    testing.TB
	flow *flow
}

// NewStream starts a stream to the address at in the namespace to, and waits until data arrives.
func NewStream(t testing.TB, from, to *lab.Namespace, at netip.Addr) *Stream {
	t.Helper()
	s := &Stream{t: t, flow: startFlow(t, from, to, at)}
	s.GoOn()
	s.Reset()
	return s
}

// Reset resets the measured stalls.
func (s *Stream) Reset() { s.flow.reset() }

// Longest returns the longest stall since the last Reset. It depends on the load of the machine, so
// a test may log it, but should not assert it.
func (s *Stream) Longest() time.Duration { return s.flow.longest() }

// GoOn waits until the stream has received more data, and fails the test after streamPatience.
func (s *Stream) GoOn() {
	s.t.Helper()
	want := s.flow.received.Load() + streamSome
	end := time.Now().Add(streamPatience)

	for s.flow.received.Load() < want {
		if time.Now().After(end) {
			s.t.Fatalf("%v: the stream has stalled", s.flow.in.LocalAddr())
		}
		time.Sleep(time.Millisecond)
	}
}

// flow is one TCP stream.
type flow struct {
	out, in  net.Conn
	received atomic.Int64
	stall    atomic.Int64 // longest time without anything received, in nanoseconds
	last     atomic.Int64 // time at which data was last received
}

func startFlow(t testing.TB, from, to *lab.Namespace, at netip.Addr) *flow {
	t.Helper()
	f := &flow{}
	if err := f.connect(t.Context(), from, to, at); err != nil {
		t.Fatal(err)
	}
	var ends sync.WaitGroup
	ends.Go(f.write)
	ends.Go(f.read)
	t.Cleanup(func() {
		_ = f.out.Close()
		_ = f.in.Close()
		ends.Wait()
	})
	return f
}

func (f *flow) connect(ctx context.Context, from, to *lab.Namespace, at netip.Addr) error {
	ln, err := to.Listen("tcp", netip.AddrPortFrom(at, 0).String())
	if err != nil {
		return err
	}
	defer ln.Close()
	if f.out, err = Dial(ctx, from, ln.Addr()); err != nil {
		return err
	}
	f.in, err = ln.Accept()
	return err
}

// Dial connects from a namespace to a listener. It retries while address resolution fails, as it does
// until the links between the hosts are established.
func Dial(ctx context.Context, from *lab.Namespace, to net.Addr) (net.Conn, error) {
	for end := time.Now().Add(streamPatience); ; time.Sleep(streamPace) {
		conn, err := from.DialContext(ctx, to.Network(), to.String())
		if !errors.Is(err, syscall.EHOSTUNREACH) || time.Now().After(end) {
			return conn, err
		}
	}
}

// write sends small amounts of data, so that data in flight does not hide a stall.
func (f *flow) write() {
	b := make([]byte, streamPiece)
	pace := time.NewTicker(streamPace)
	defer pace.Stop()
	for range pace.C {
		if _, err := f.out.Write(b); err != nil {
			return // the connection was closed, or GoOn reports the error
		}
	}
}

func (f *flow) read() {
	b := make([]byte, streamSome)
	for {
		n, err := f.in.Read(b)
		if err != nil {
			return
		}
		now := time.Now().UnixNano()
		gap := now - f.last.Swap(now)
		if gap > f.stall.Load() {
			f.stall.Store(gap)
		}
		f.received.Add(int64(n))
	}
}

func (f *flow) reset() {
	f.last.Store(time.Now().UnixNano())
	f.stall.Store(0)
}

// longest returns the longest stall, including a stall that is still in progress.
func (f *flow) longest() time.Duration {
	return time.Duration(max(f.stall.Load(), time.Now().UnixNano()-f.last.Load()))
}
