package vswitch

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

type lendingPort struct{ overlay.SegmentedPort }

func (p *lendingPort) BorrowFrames(self overlay.Port, _ int) ([]overlay.Frame, error) {
	if self != overlay.Port(p) {
		return nil, errors.ErrUnsupported
	}
	return []overlay.Frame{{Data: []byte("borrowed")}}, nil
}

type filteringPort struct{ *lendingPort }

func (filteringPort) ReadFrames(frames []overlay.Frame) (int, error) {
	frames[0].Data = append(frames[0].Data[:0], "filtered"...)
	return 1, nil
}

func TestBorrowingDoesNotBypassWrappers(t *testing.T) {
	for want, port := range map[string]overlay.SegmentedPort{"borrowed": &lendingPort{}, "filtered": filteringPort{&lendingPort{}}} {
		frames, err := queueReaders(port)[0]()
		require.NoError(t, err)
		require.Equal(t, []overlay.Frame{{Data: []byte(want)}}, frames)
	}
}

// scriptedPort returns frames of the given sizes, and drops frames that exceed the buffer.
type scriptedPort struct {
	overlay.Port
	sizes []int
}

func (p *scriptedPort) Read(bufs [][]byte, sizes []int) (int, error) {
	for {
		sizes[0], p.sizes = p.sizes[0], p.sizes[1:]
		if sizes[0] <= len(bufs[0]) {
			return 1, nil
		}
	}
}

func TestReusedBatchOfPlainPort(t *testing.T) {
	port := asSegmented(&scriptedPort{sizes: []int{60, 1500, 1501, 50}})
	frames := []overlay.Frame{{Data: make([]byte, 1500)}}
	for _, want := range []int{60, 1500, 50} {
		_, err := port.ReadFrames(frames)
		require.NoError(t, err)
		require.Len(t, frames[0].Data, want)
	}
}

func (*lendingPort) Name() string                     { return "lending" }
func (*lendingPort) QueueStatus() overlay.QueueStatus { return overlay.QueueStatus{Marked: 7} }

func TestPortQueueStatus(t *testing.T) {
	s := &Switch{port: &lendingPort{}, forwarder: NewForwarder(1)}
	require.Equal(t, overlay.QueueStatus{Marked: 7}, s.Status().PortQueue)
}
