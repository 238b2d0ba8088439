package plain

import (
	"io"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

// TestRead checks that a batch is spread over several calls, that unusable frames are counted and skipped,
// and that the Reader asks for another batch only if it has nothing to return. The tests of package port
// cover the segmentation.
func TestRead(t *testing.T) {
	frame := func(size int) overlay.Frame { return overlay.Frame{Data: make([]byte, size)} }
	malformedFrame := overlay.Frame{Data: make([]byte, 60), Segments: overlay.Segments{Protocol: overlay.TCP4}}
	batches := [][]overlay.Frame{{frame(60), frame(101), frame(61), malformedFrame, frame(62)}, {frame(1 << 16)}, {frame(100)}}
	var tooLong, malformed atomic.Uint64
	r := NewReader(func(frames []overlay.Frame) (int, error) {
		if len(batches) == 0 {
			return 0, io.EOF
		}
		batch := batches[0]
		batches = batches[1:]
		for i, f := range batch {
			frames[i].Data, frames[i].Segments = append(frames[i].Data[:0], f.Data...), f.Segments
		}
		return len(batch), nil
	}, &tooLong, &malformed)

	bufs, sizes := [][]byte{make([]byte, 100), make([]byte, 100)}, make([]int, 2)
	for _, want := range [][]int{{60, 61}, {62}, {100}} {
		n, err := r.Read(bufs, sizes)
		require.NoError(t, err)
		require.Equal(t, want, sizes[:n])
	}
	_, err := r.Read(bufs, sizes)
	require.ErrorIs(t, err, io.EOF)
	require.EqualValues(t, 2, tooLong.Load())
	require.EqualValues(t, 1, malformed.Load())
}
