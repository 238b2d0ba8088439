package stream

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// A link carries frames in one direction, at a limited rate and through a queue like that of a connection.
type link struct {
	mu       sync.Mutex
	rate     float64       // bytes per second
	delay    time.Duration // one way
	edit     func(*frame) (keep bool)
	idleAt   time.Time
	maxDelay time.Duration // in the queue
	drops    int
}

// admit returns when a frame arrives, or false if it is dropped.
func (l *link) admit(f *frame) (time.Time, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait := max(0, time.Until(l.idleAt))
	if wait.Seconds()*l.rate > 4<<20 || l.edit != nil && !l.edit(f) {
		l.drops++
		return time.Time{}, false
	}
	l.maxDelay = max(l.maxDelay, wait)
	l.idleAt = time.Now().Add(wait + time.Duration(float64(headerLen+len(f.payload))/l.rate*1e9))
	return l.idleAt.Add(l.delay), true
}

func (l *link) with(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// A route connects a sender to a receiver.
type route struct {
	there, back      link
	sender, receiver *Mux
	listener         *Listener
	read             atomic.Int64
	paused           atomic.Bool
}

func newRoute(t *testing.T, rate float64, rtt time.Duration) *route {
	r := &route{there: link{rate: rate, delay: rtt / 2}, back: link{rate: rate, delay: rtt / 2}}
	carry := func(l *link, self peer.Name, to **Mux) *Mux {
		type arrival struct {
			at  time.Time
			msg []byte
		}
		queue := make(chan arrival, 1<<14)
		go func() {
			for a := range queue {
				time.Sleep(time.Until(a.at))
				_ = (*to).Receive(self, a.msg)
			}
		}()
		m := newMux(self, func(_ peer.Name, b []byte) {
			f, _ := parseFrame(b)
			if at, ok := l.admit(&f); ok {
				queue <- arrival{at, f.appendTo(nil)}
			}
		})
		t.Cleanup(func() {
			m.Close(net.ErrClosed)
			close(queue)
			r.paused.Store(false)
			time.Sleep(time.Minute)
		})
		return m
	}
	r.sender, r.receiver = carry(&r.there, 1, &r.receiver), carry(&r.back, 2, &r.sender)
	var err error
	r.listener, err = r.receiver.Listen("test")
	require.NoError(t, err)
	return r
}

// flood opens a stream and keeps it busy.
func (r *route) flood(t *testing.T) *Conn {
	out, err := r.sender.Dial(t.Context(), 2, "test")
	require.NoError(t, err)
	in, err := r.listener.Accept()
	require.NoError(t, err)
	go func() {
		for buf := make([]byte, 64<<10); ; {
			if _, err := out.Write(buf); err != nil {
				return
			}
		}
	}()
	go func() {
		defer in.Close()
		for buf := make([]byte, 64<<10); ; {
			for r.paused.Load() {
				time.Sleep(10 * time.Millisecond)
			}
			n, err := in.Read(buf)
			if r.read.Add(int64(n)); err != nil {
				return
			}
		}
	}()
	return out
}

// rate returns the bytes per second that are read during d.
func (r *route) rate(d time.Duration) float64 {
	before := r.read.Load()
	time.Sleep(d)
	return float64(r.read.Load()-before) / d.Seconds()
}

const gigabit = 125e6

func TestStreamFillsPath(t *testing.T) {
	for _, tt := range []struct {
		rate        float64
		rtt, ramp   time.Duration
		maxQueueing time.Duration
	}{
		{gigabit, 50 * time.Millisecond, time.Second, 35 * time.Millisecond},
		{gigabit / 10, 300 * time.Millisecond, 5 * time.Second, 200 * time.Millisecond},
		{gigabit / 10, time.Millisecond, time.Second, 100 * time.Millisecond},
		{gigabit / 100, 20 * time.Millisecond, 5 * time.Second, 200 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRoute(t, tt.rate, tt.rtt)
			r.flood(t)
			time.Sleep(tt.ramp)
			require.Greater(t, r.rate(tt.ramp), 0.9*tt.rate, "%+v", tt)
			r.there.with(func() {
				require.Zero(t, r.there.drops, "%+v", tt)
				require.Less(t, r.there.maxDelay, tt.maxQueueing, "%+v", tt)
			})
		})
	}
}

func TestStreamRecovers(t *testing.T) {
	labtest.Heavy(t)
	drop := func(r *route, every, count int) {
		seen := 0
		r.there.with(func() {
			r.there.edit = func(*frame) bool { seen++; return seen > every*count || seen%every != 0 }
		})
	}
	for name, fault := range map[string]func(*route){
		"scattered losses": func(r *route) { drop(r, 10, 15) },
		"a lost window":    func(r *route) { drop(r, 1, 150) },
		"a paused reader": func(r *route) {
			r.paused.Store(true)
			time.Sleep(200 * time.Millisecond)
			r.paused.Store(false)
		},
		"a longer route": func(r *route) {
			r.there.with(func() { r.there.delay += 60 * time.Millisecond })
			drop(r, 1, 150)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRoute(t, gigabit/4, 50*time.Millisecond)
				r.flood(t)
				time.Sleep(time.Second)
				fault(r)
				time.Sleep(8 * time.Second)
				require.Greater(t, r.rate(time.Second), 0.9*gigabit/4)
			})
		})
	}
}

// A Weave Net relay has short queues, so the data in flight stays limited although the window grows.
func TestOldRelayLimitsTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, gigabit, 50*time.Millisecond)
		r.sender.cfg.OldRelay = func(peer.Name) bool { return true }
		c := r.flood(t)
		time.Sleep(time.Second)
		require.InEpsilon(t, baseFlight/0.05, r.rate(time.Second), 0.15)

		r.sender.mu.Lock()
		defer r.sender.mu.Unlock()
		require.True(t, c.out.wide)
	})
}

func TestBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, gigabit, 50*time.Millisecond)
		var conns []net.Conn
		for range budget/maxFlight + 3 { // each asks for the largest window, and stays idle
			out, err := r.sender.Dial(t.Context(), 2, "test")
			require.NoError(t, err)
			r.sender.mu.Lock()
			out.requested = time.Now()
			out.send(kindProbe, 1<<63, nil)
			r.sender.mu.Unlock()
			in, err := r.listener.Accept()
			require.NoError(t, err)
			conns = append(conns, in, out)
		}
		r.flood(t)
		time.Sleep(time.Second)
		require.Equal(t, budget, r.receiver.Stats().ReservedBytes)
		require.InEpsilon(t, baseFlight/0.05, r.rate(time.Second), 0.15, "a stream still has its initial buffers")
		for _, c := range conns {
			require.NoError(t, c.Close())
		}
		time.Sleep(time.Second)
		require.Greater(t, r.rate(200*time.Millisecond), 0.9*gigabit)

		r.there.with(func() { r.there.rate = gigabit / 100 })
		time.Sleep(30 * time.Second)
		require.Less(t, r.receiver.Stats().ReservedBytes+r.sender.Stats().ReservedBytes, 3<<20, "buffers shrink with the bandwidth")
	})
}

// transfer opens a stream, and grows its window with a bulk transfer.
func (r *route) transfer(t *testing.T) (out *Conn, in net.Conn) {
	out, err := r.sender.Dial(t.Context(), 2, "test")
	require.NoError(t, err)
	in, err = r.listener.Accept()
	require.NoError(t, err)
	data := make([]byte, 8*bufferSize)
	go func() { _, _ = out.Write(data) }()
	_, err = io.CopyN(io.Discard, in, int64(len(data)))
	require.NoError(t, err)
	time.Sleep(time.Second)
	require.Positive(t, r.receiver.Stats().ReservedBytes)
	return out, in
}

func TestIdleStreamReturnsItsWindow(t *testing.T) {
	for name, pause := range map[string]func(r *route, out *Conn, in net.Conn){
		"silent": func(*route, *Conn, net.Conn) { time.Sleep(keepalive) },
		"heartbeats": func(_ *route, out *Conn, in net.Conn) {
			for range keepalive / time.Second {
				_, _ = out.Write([]byte{0})
				_, _ = in.Read([]byte{0})
				time.Sleep(time.Second)
			}
		},
		"half-closed": func(_ *route, out *Conn, _ net.Conn) {
			_ = out.CloseWrite()
			time.Sleep(keepalive + time.Second)
		},
		"reset": func(_ *route, out *Conn, _ net.Conn) {
			_ = out.Close()
			time.Sleep(time.Second)
		},
		"a lost release": func(r *route, _ *Conn, _ net.Conn) {
			for _, lose := range []bool{true, false} {
				r.there.with(func() { r.there.edit = func(f *frame) bool { return !lose || f.kind != kindIdle } })
				time.Sleep(keepalive + time.Second)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRoute(t, gigabit, 50*time.Millisecond)
				out, in := r.transfer(t)
				pause(r, out, in)
				require.Zero(t, r.receiver.Stats().ReservedBytes)
			})
		})
	}
}

// TestReleasedWindowIsNotOverrun replays old frames around a release, while the reader is stalled.
func TestReleasedWindowIsNotOverrun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, gigabit, 50*time.Millisecond)
		var there, back [][]byte
		record := func(l *link, list *[][]byte) {
			l.edit = func(f *frame) bool {
				if f.kind == kindAck || f.kind == kindIdle {
					*list = append(*list, f.appendTo(nil))
				}
				return true
			}
		}
		replay := func(l *link, list *[][]byte, to *Mux, from peer.Name) {
			var frames [][]byte
			l.with(func() { frames = *list })
			for _, f := range frames {
				require.NoError(t, to.Receive(from, f))
			}
		}
		record(&r.there, &there)
		record(&r.back, &back)
		out, in := r.transfer(t)
		time.Sleep(keepalive)
		require.Zero(t, r.receiver.Stats().ReservedBytes)

		const size = 16 * bufferSize
		replay(&r.back, &back, r.sender, 2)
		go func() { _, _ = out.Write(make([]byte, size)) }()
		time.Sleep(time.Second)
		replay(&r.back, &back, r.sender, 2)
		_, err := io.CopyN(io.Discard, in, size/2)
		require.NoError(t, err)
		require.Positive(t, r.receiver.Stats().ReservedBytes, "the window grows again")
		replay(&r.there, &there, r.receiver, 1)
		time.Sleep(time.Second)
		_, err = io.CopyN(io.Discard, in, size/2)
		require.NoError(t, err)
	})
}

func TestFailedCountsOnlyMissingData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, gigabit, 50*time.Millisecond)
		out, in := r.transfer(t)
		require.NoError(t, out.Close())
		time.Sleep(time.Second)
		require.NoError(t, in.Close())
		require.Zero(t, r.sender.Stats().Failed+r.receiver.Stats().Failed, "an orderly close")

		out, _ = r.transfer(t)
		r.there.with(func() { r.there.edit = func(*frame) bool { return false } })
		_, err := io.WriteString(out, "lost")
		require.NoError(t, err)
		require.NoError(t, out.Close())
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, 1, r.sender.Stats().Failed, "data that was lost after Close")
	})
}

func TestFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, gigabit, 50*time.Millisecond)
		c, err := r.sender.Dial(t.Context(), 2, "test")
		require.NoError(t, err)
		_, err = io.WriteString(c, "arrives")
		require.NoError(t, err)
		require.NoError(t, r.sender.Flush(t.Context()))

		r.there.with(func() { r.there.edit = func(*frame) bool { return false } })
		_, err = c.Write(slices.Repeat([]byte("lost"), 10))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, r.sender.Flush(ctx), context.DeadlineExceeded)
		require.ErrorContains(t, r.sender.Flush(t.Context()), "unacknowledged", "the stream fails meanwhile")
	})
}
