package vswitch_test

import (
	"context"
	"encoding/binary"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// super makes a GSO frame of TCP over IPv4 between two stations.
func super(dst, src string, payload, size int) overlay.Frame {
	f := ethernet(dst, src)[:14]
	binary.BigEndian.PutUint16(f[12:], 0x0800)
	ip := []byte{0x45, 0, 0, 0, 0xff, 0xff, 0x40, 0, 60, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2}
	binary.BigEndian.PutUint16(ip[2:], uint16(40+payload))
	tcp := []byte{0, 1, 0, 2, 0xff, 0xff, 0xff, 0, 0, 0, 0, 5, 0x50, 0x99, 1, 0, 0, 0, 0, 0} // CWR, ACK, PSH, FIN
	f = append(append(f, ip...), tcp...)
	for i := range payload {
		f = append(f, byte(i*3)^byte(i>>8))
	}
	return overlay.Frame{Data: f, Src: peerB, Dst: peerA, Segments: overlay.Segments{Protocol: overlay.TCP4, Size: uint16(size), Transport: 34}}
}

func cut(t testing.TB, f overlay.Frame) (out [][]byte) {
	s, err := overlay.NewSegmenter(f.Data, f.Segments)
	require.NoError(t, err)
	for n := s.NextLen(); n > 0; n = s.NextLen() {
		b := make([]byte, n)
		s.Next(b)
		out = append(out, b)
	}
	return out
}

// segmented is a stub whose links take GSO frames.
type segmented struct{ *stub }

type segmentedLink struct{ *stubLink }

func (s segmented) Prepare(p overlay.Params) (overlay.Link, error) {
	l, err := s.stub.Prepare(p)
	return segmentedLink{l.(*stubLink)}, err
}

func (segmentedLink) TakesSegments() bool { return true }

// segmentedPort is a port that gives one GSO frame, and keeps what it is given.
type segmentedPort struct {
	*overlaytest.Port
	give    chan overlay.Frame
	written chan overlay.Frame
}

func (p *segmentedPort) ReadFrames(frames []overlay.Frame) (int, error) {
	f, ok := <-p.give
	if !ok {
		return 0, net.ErrClosed
	}
	f.Data = append(frames[0].Data[:0], f.Data...)
	frames[0] = f
	return 1, nil
}

func (p *segmentedPort) WriteFrames(frames []overlay.Frame) error {
	for _, f := range frames {
		f.Data = append([]byte(nil), f.Data...)
		p.written <- f
	}
	return nil
}

func (p *segmentedPort) Close() error {
	close(p.give)
	return nil
}

// TestGSOFrames: links and ports that support GSO frames get them, and others get segments.
func TestGSOFrames(t *testing.T) {
	port := &segmentedPort{overlaytest.NewPort("p"), make(chan overlay.Frame), make(chan overlay.Frame, 10)}
	fast, slow := segmented{&stub{name: "fast"}}, &stub{name: "slow"}
	sw := newSwitch(t, port, fast, slow)
	sw.Forwarder().SetRoutes(starRoutes())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- sw.Run(ctx) }()
	defer func() {
		cancel()
		require.NoError(t, <-done)
	}()
	defer link(t, sw, peerB, "fast").Close()
	defer link(t, sw, peerC, "slow").Close()

	f := super(all, macA, 5000, 1448)
	port.give <- overlay.Frame{Data: f.Data, Segments: f.Segments}
	port.give <- overlay.Frame{} // the one before has been dealt with
	whole, pieces := fast.last().take(), slow.last().take()
	require.Len(t, whole, 1)
	require.Equal(t, f.Segments, whole[0].Segments)
	require.Equal(t, f.Data, whole[0].Data)
	var data [][]byte
	for _, p := range pieces {
		require.Zero(t, p.Segments)
		data = append(data, p.Data)
	}
	require.Equal(t, cut(t, f), data)

	in := super(macA, macB, 5000, 1448)
	in.Hops = 3
	fast.last().Receive([]overlay.Frame{in})
	got := <-port.written
	require.Equal(t, in.Data, got.Data)
	require.Equal(t, in.Segments, got.Segments)

	plain := overlaytest.NewPort("plain")
	carrier := &stub{name: "x"}
	other := newSwitch(t, plain, carrier)
	other.Forwarder().SetRoutes(starRoutes())
	defer link(t, other, peerB, "x").Close()
	carrier.last().Receive([]overlay.Frame{in})
	for _, want := range cut(t, in) {
		require.Equal(t, want, <-plain.Written())
	}
}
