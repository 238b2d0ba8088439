package wiring

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// TestLivePort checks that a reader continues with the replacement of a removed device, until the port is closed.
func TestLivePort(t *testing.T) {
	failed := make(chan struct{}, 1)
	l := newLivePort(func() { failed <- struct{}{} })
	require.False(t, l.works())
	open := func(p *overlaytest.Port) func() (overlay.SegmentedPort, error) {
		return func() (overlay.SegmentedPort, error) { return plain{p}, nil }
	}
	first, second := overlaytest.NewPort("tap0"), overlaytest.NewPort("tap0")
	require.NoError(t, l.replace(open(first)))
	require.True(t, l.works())

	read := make(chan error)
	go func() {
		for {
			_, err := l.ReadFrames([]overlay.Frame{{Data: make([]byte, 100)}})
			read <- err
			if err != nil {
				return
			}
		}
	}()
	require.NoError(t, first.Inject(make([]byte, 60)))
	require.NoError(t, <-read)
	require.NoError(t, first.Close())
	<-failed
	require.False(t, l.works())
	require.NoError(t, l.replace(open(second)))
	require.NoError(t, second.Inject(make([]byte, 60)))
	require.NoError(t, <-read)
	require.NoError(t, l.Close())
	require.ErrorIs(t, <-read, net.ErrClosed)
	require.ErrorIs(t, l.replace(open(second)), net.ErrClosed)
	require.NoError(t, l.Close())
}

// plain is a port that reads single frames.
type plain struct{ *overlaytest.Port }

func (p plain) ReadFrames(frames []overlay.Frame) (int, error) {
	sizes := make([]int, 1)
	return p.Read([][]byte{frames[0].Data}, sizes)
}

func (p plain) WriteFrames([]overlay.Frame) error { return nil }
