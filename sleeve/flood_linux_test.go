package sleeve_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/sleeve"
	v2 "github.com/overweave/overweave/sleeve/internal/v2"
)

// recorder is a socket that keeps copies of the first datagrams.
type recorder struct {
	sleeve.Conn
	mu   sync.Mutex
	kept [][]byte
}

func (r *recorder) WriteBatch(msgs []sleeve.Message) (int, error) {
	n, err := r.Conn.WriteBatch(msgs)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range msgs[:n] {
		if len(r.kept) < 512 && len(m.Data) < 1500 {
			r.kept = append(r.kept, bytes.Clone(m.Data))
		}
	}
	return n, err
}

// attack returns a datagram of an attacker who may have recorded some of the link.
func attack(r *rand.Rand, kept [][]byte) []byte {
	d := bytes.Clone(kept[r.IntN(len(kept))])
	switch r.IntN(5) {
	case 0: // noise
		for i := range d {
			d[i] = byte(r.Uint32())
		}
	case 1: // noise behind a header that is right
		for i := 6 + r.IntN(11); i < len(d); i++ {
			d[i] = byte(r.Uint32())
		}
	case 2: // cut off, somewhere or early
		d = d[:r.IntN([]int{len(d), 40}[r.IntN(2)])]
	case 3: // forged
		d[r.IntN(len(d))] ^= 1 << r.IntN(8)
	}
	return d // case 4: again
}

// numbered sends numbered frames from A to B, a few at a time, and checks that none arrives twice.
type numbered struct {
	t    *testing.T
	c    *overlaytest.Conn
	next uint32
	seen map[uint32]bool
}

// exchange sends frames, and waits until as many have arrived or until the timeout.
func (s *numbered) exchange(frames int, timeout time.Duration) {
	var batch []overlay.Frame
	for range frames {
		f := frame(s.t, 300, true)
		binary.BigEndian.PutUint32(f.Data[34:], s.next)
		s.next++
		batch = append(batch, f)
	}
	s.c.A.Link.Send(batch)
	for deadline := time.After(timeout); frames > 0; frames-- {
		select {
		case f := <-s.c.B.Frames:
			n := binary.BigEndian.Uint32(f.Data[34:])
			require.False(s.t, s.seen[n], "a frame came twice")
			s.seen[n] = true
		case <-deadline:
			return
		}
	}
}

// requireDelivery exchanges a few frames, and checks that no frame has been lost so far.
func (s *numbered) requireDelivery() {
	s.exchange(4, time.Minute)
	require.Equal(s.t, int(s.next), len(s.seen), "frames were lost")
}

// TestBlast sends random, truncated, forged and replayed datagrams to one end of an established link. While they fit into
// the socket, they cost the link no frame. When they come as fast as one sender can, frames still arrive, and only once.
// Memory does not grow, and all datagrams are counted by reason.
func TestBlast(t *testing.T) {
	labtest.Heavy(t)
	for _, which := range []string{sleeve.Name, v2.Name} {
		t.Run(which, func(t *testing.T) { testBlast(t, which) })
	}
}

func testBlast(t *testing.T, which string) {
	loopback(t)
	socketA, err := sleeve.Listen(netip.MustParseAddrPort("127.0.0.1:0"))
	require.NoError(t, err)
	record := &recorder{Conn: socketA}
	a := newEnd(t, nameA, socketA.LocalAddr(), record)
	b := udpEnd(t, nameB, "127.0.0.2")
	victim := b.Overlay.(*sleeve.Overlay)
	if which == v2.Name {
		a, b = sleeve2(a), sleeve2(b)
	}
	c := overlaytest.Connect(a, b, 77, testKey)
	require.NoError(t, c.Up())
	t.Cleanup(c.Close)
	require.Equal(t, overlay.Established, (<-c.A.Events).Kind)
	require.Equal(t, overlay.Established, (<-c.B.Events).Kind)
	s := &numbered{t: t, c: c, seen: map[uint32]bool{}}
	for range 100 {
		s.requireDelivery()
	}
	record.mu.Lock()
	kept := record.kept
	record.mu.Unlock()

	attacker := newAttacker(t, kept, c.B.Params.Local)
	heap := heapInUse()
	requireNoLossAmongBursts(s, attacker)
	requireFramesDuringFlood(s, attacker)
	require.Less(t, heapInUse(), heap+8<<20)
	count := func() (counts []uint64) {
		all, drops := victim.Status(), c.B.Link.Status().Drops
		return []uint64{all.UnknownLink, all.Short, drops["not_authentic"], drops["replayed"]}
	}
	require.Eventually(t, func() bool { return !slices.Contains(count(), 0) }, time.Minute, 10*time.Millisecond)
	total := uint64(0)
	for _, n := range count() {
		total += n
	}
	require.Greater(t, total, uint64(1000), "the others found no room in the socket")
	require.LessOrEqual(t, total, uint64(attacker.sent.Load()))
	require.Equal(t, c.A.Params.Local, c.B.Link.Status().Remote, "the address of the peer has not changed")
}

// hostile is the least number of datagrams in each of the two attacks.
const hostile = 20_000

// requireNoLossAmongBursts alternates between hostile datagrams and frames. The frames arrive behind the
// datagrams, so the socket never overflows, however little CPU time its reader gets.
func requireNoLossAmongBursts(s *numbered, a *attacker) {
	const burst = 32
	for range hostile / burst {
		a.send(burst)
		s.requireDelivery()
	}
}

// requireFramesDuringFlood floods the link until some frames have passed. The share of frames that find no
// room in the socket depends on the load of the machine, so it is only logged.
func requireFramesDuringFlood(s *numbered, a *attacker) {
	const wanted = 1000 // frames
	next, seen, before := s.next, len(s.seen), a.sent.Load()

	ctx, stop := context.WithTimeout(s.t.Context(), time.Minute)
	var flooding sync.WaitGroup
	defer flooding.Wait()
	defer stop()
	flooding.Go(func() {
		for ctx.Err() == nil {
			a.send(len(a.msgs))
		}
	})

	for len(s.seen)-seen < wanted || a.sent.Load()-before < hostile {
		require.NoError(s.t, ctx.Err(), "only %d frames have passed", len(s.seen)-seen)
		s.exchange(4, 100*time.Millisecond)
	}
	s.t.Logf("%d of %d frames arrived among %d hostile datagrams", len(s.seen)-seen, s.next-next, a.sent.Load()-before)
}

// An attacker sends a prepared list of hostile datagrams over and over.
type attacker struct {
	socket *sleeve.Socket
	msgs   []sleeve.Message
	next   int // index in msgs
	sent   atomic.Int64
}

func newAttacker(t *testing.T, kept [][]byte, to netip.AddrPort) *attacker {
	socket, err := sleeve.Listen(netip.MustParseAddrPort("127.0.0.66:0"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = socket.Close() })

	r := rand.New(rand.NewPCG(1, 1))
	msgs := make([]sleeve.Message, 4096)
	for i := range msgs {
		msgs[i] = sleeve.Message{Data: attack(r, kept), Remote: to, DontFragment: true}
	}

	return &attacker{socket: socket, msgs: msgs}
}

// send sends the next datagrams of the list. It skips a datagram that the socket refuses.
func (a *attacker) send(count int) {
	for count > 0 {
		end := min(a.next+count, len(a.msgs))
		n, err := a.socket.WriteBatch(a.msgs[a.next:end])
		a.sent.Add(int64(n))
		if err != nil {
			n++
		}

		count -= n
		a.next = (a.next + n) % len(a.msgs)
	}
}

func heapInUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
