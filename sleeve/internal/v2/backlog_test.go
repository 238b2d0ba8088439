package v2

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// wire is a socket that reads the datagrams that were written to it. It never blocks.
type wire struct {
	data  []byte
	sizes []int
	read  int // datagrams
	at    int // bytes
}

func (w *wire) WriteBatch(msgs []udp.Message) (int, error) {
	if w.read == len(w.sizes) {
		*w = wire{data: w.data[:0], sizes: w.sizes[:0]}
	}
	for _, m := range msgs {
		w.data, w.sizes = append(w.data, m.Data...), append(w.sizes, len(m.Data))
	}
	return len(msgs), nil
}

func (w *wire) PollBatch(_ int, msgs []udp.Message) (n int, _ error) {
	for ; n < len(msgs) && w.read < len(w.sizes); n, w.read = n+1, w.read+1 {
		msgs[n].Data = w.data[w.at : w.at+w.sizes[w.read]]
		w.at += w.sizes[w.read]
	}
	return n, nil
}

func (w *wire) ReadBatch(queue int, msgs []udp.Message) (int, error) {
	if w.read == len(w.sizes) {
		return 0, errNoAnswer
	}
	return w.PollBatch(queue, msgs)
}

// throughBacklog connects the ends by a wire. It returns a function that receives all datagrams.
func (e *ends) throughBacklog() (receive func()) {
	w, r := new(wire), *e.a.route.Load()
	r.out = w
	e.a.route.Store(&r)
	backlog, msgs := link.NewBacklog(w, 0), make([]udp.Message, 64)
	receiver := e.b.overlay.NewReceiver(backlog)
	return func() {
		for n, err := backlog.Read(msgs); err == nil; n, err = backlog.Read(msgs) {
			for _, m := range msgs[:n] {
				receiver.Datagram(linktest.AddrA, 0, m.Data)
			}
			receiver.Flush()
		}
	}
}

func TestProbeOvertakesBacklog(t *testing.T) {
	const backlog = 1000
	e := newEnds(t, &[32]byte{1}, fastAES)
	receive, waited := e.throughBacklog(), 0
	e.b.Params.Receive = func(frames []overlay.Frame) {
		if e.b.machine.remoteSeq == 0 {
			waited += len(frames)
		}
	}
	e.a.Send(linktest.Frames(t, backlog, 1300))
	e.a.sendPings(action{seq: 1}, 1)
	receive()
	require.Less(t, waited, backlog/3)
}

func TestBacklogDoesNotAllocate(t *testing.T) {
	e := newEnds(t, &[32]byte{1}, fastAES)
	receive, received := e.throughBacklog(), 0
	e.b.Params.Receive = func(frames []overlay.Frame) { received += len(frames) }
	frames := linktest.Frames(t, 500, 1300)
	if allocs := testing.AllocsPerRun(20, func() { e.a.Send(frames); receive() }); !linktest.RaceDetector {
		require.Zero(t, allocs)
	}
	require.Equal(t, 21*len(frames), received)
}

// TestFlowLabels sends eight streams and then a small flow through the fair queue of a relay. The small
// flow overtakes if the remote accepts labels. No stream loses a datagram or its order.
func TestFlowLabels(t *testing.T) {
	const streams, bursts, segments = 8, 4, 45
	for _, capabilities := range []byte{0, acceptsLabels} {
		e := newEnds(t, &[32]byte{1}, capabilities)
		var relay fq.Queue
		var j joiner
		source := &fq.Source{Counters: new(fq.Counters), Forward: func(envelopes []overlay.Frame) {
			for _, f := range envelopes {
				require.LessOrEqual(t, len(f.Data), overlay.HeaderLen+1376)
				e.reader.Datagram(netip.AddrPort{}, 0, j.add(make([]byte, maxPieces*pieceSize), f.Data[overlay.HeaderLen:]))
			}
			e.reader.Flush()
		}}
		e.a.session = &session{labelSeed: 1, wrapper: wrapper{buffers: &e.a.overlay.envelopes, relay: func(envelopes []overlay.Frame) {
			for _, f := range envelopes {
				copy(f.Data, ether.EnvelopeHeader)
				require.Equal(t, capabilities != 0, f.Data[16]&0x80 != 0, "a peer without the capability drops labelled envelopes")
			}
			relay.Add(time.Time{}, source, envelopes)
		}}}
		e.a.input(func(m *machine, _ time.Time) { m.paths.current = relayed })

		want := map[byte][][]byte{} // by port
		for i := range bursts*streams + 1 {
			port, size := byte(i%streams), segments*1300
			if i == bursts*streams {
				port, size = streams, 1
			}
			f := linktest.GSOFrame(t, overlay.TCP4, size, 1300)
			f.Data[35], f.Data[38], f.Data[15] = port, byte(i), 0x20 // a traffic class is no label
			want[port] = append(want[port], linktest.Cut(t, f)...)
			e.a.Send([]overlay.Frame{f})
		}
		for !relay.Empty() {
			relay.Serve(time.Time{})
		}
		got := map[byte][][]byte{}
		for _, f := range *e.received {
			got[f.Data[35]] = append(got[f.Data[35]], linktest.Cut(t, f)...)
		}
		for port := range want {
			require.True(t, slices.EqualFunc(want[port], got[port], bytes.Equal), "stream %d", port)
		}
		last := (*e.received)[len(*e.received)-1]
		require.Equal(t, capabilities == 0, last.Data[35] == streams)
	}
}

func TestJoinerMemoryIsLimited(t *testing.T) {
	var j joiner
	piece := make([]byte, pieceHeader+pieceSize)
	for i := range 2 * joinSlots {
		piece[0], piece[1], piece[2] = byte(i>>8), byte(i), maxPieces
		j.add(nil, piece)
	}
	used := 0
	for _, p := range j.slots {
		if p != nil {
			used += len(p.data)
		}
	}
	require.InDelta(t, maxJoinMemory-maxPieces*pieceSize/2, used, maxPieces*pieceSize/2)
}

func TestOverflowsAreCounted(t *testing.T) {
	const sent = 20000
	e := newEnds(t, nil, 0)
	receive, received := e.throughBacklog(), 0
	e.b.Params.Receive = func(frames []overlay.Frame) { received += len(frames) }
	e.a.Send(slices.Repeat(linktest.Frames(t, 1, 1300), sent))
	receive()
	q := e.b.Status().Queue
	require.Positive(t, q.Overflows)
	require.EqualValues(t, sent-received, q.Overflows+q.Dropped)
}
