package failovertest

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// numberAt is the offset of the number in a frame of a numberedFlow.
const numberAt = 14

// A numberedFlow sends distinct frames, so that a duplicate cannot make up for a loss.
type numberedFlow struct {
	from *sparseHost
	dst  []byte
	to   []*sparseHost
	sent uint32
}

func (f *numberedFlow) send() {
	f.sent++
	frame := f.from.frameTo(f.dst)
	binary.BigEndian.PutUint32(frame[numberAt:], f.sent)
	f.from.send(frame)
}

// faults describes the runs of frames that a receiver has not got exactly once.
func (f *numberedFlow) faults() (list []string) {
	header := f.from.frameTo(f.dst)[:numberAt]
	for _, h := range f.to {
		copies := make([]int, f.sent+1)
		for _, frame := range h.frames() {
			if slices.Equal(frame[:numberAt], header) {
				copies[binary.BigEndian.Uint32(frame[numberAt:])]++
			}
		}

		for first := 1; first < len(copies); {
			next := first + 1
			for next < len(copies) && copies[next] == copies[first] {
				next++
			}
			if copies[first] != 1 {
				list = append(list, fmt.Sprintf("%s to %x: %s got %d copies of frames %d to %d",
					f.from.name, f.dst, h.name, copies[first], first, next-1))
			}
			first = next
		}
	}
	return list
}

// streamDensely sends a frame of each flow every millisecond, and checks that all frames arrive once. A
// datapath updates its flows 2 ms after a path has changed, so some frames meet every outdated flow.
func streamDensely(t *testing.T, d time.Duration, flows ...*numberedFlow) {
	t.Helper()
	for range d / time.Millisecond {
		for _, f := range flows {
			f.send()
		}
		time.Sleep(time.Millisecond)
	}
	synctest.Wait()

	var faults []string
	for _, f := range flows {
		faults = append(faults, f.faults()...)
	}
	require.Empty(t, faults)
}

// TestSparseMoves sends unicast and multicast frames while sessions open and move into the kernel, and
// while new sessions replace them.
func TestSparseMoves(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()

	for name, spec := range map[string]sparseSpec{
		"sleeve2":       {},
		"upcalls":       {kernels: true},
		"tap":           {kernels: true, tap: true},
		"tap_plaintext": {kernels: true, tap: true, unencrypted: true},
		"tap_mixed":     {kernels: true, tap: true, mixed: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testMoves(t, spec.newCluster(t, 12)) })
		})
	}
}

func testMoves(t *testing.T, c *sparseCluster) {
	a := c.hosts[0]
	members := a.strangers()
	for _, h := range members {
		h.join()
	}
	time.Sleep(2 * time.Second)

	b := members[0]
	flows := []*numberedFlow{
		{from: a, dst: groupMAC, to: members},
		{from: a, dst: b.mac(), to: []*sparseHost{b}},
		{from: b, dst: a.mac(), to: []*sparseHost{a}},
	}
	streamUntilDirect := func() {
		t.Helper()
		streamDensely(t, 300*time.Millisecond, flows...)
		for _, h := range members {
			want := "session fastdp2"
			if h.kernel == nil {
				want = "session sleeve2"
			}
			require.Equal(t, want, a.path(h))
		}
	}

	// Multicast alone would open its sessions only after the next sweep.
	for _, h := range members[1:] {
		a.send(a.frameTo(h.mac()))
	}
	streamUntilDirect()

	a.sw.RenewSessions()
	streamUntilDirect()

	// The old links close while the new links carry the frames.
	time.Sleep(1600 * time.Millisecond)
	streamUntilDirect()
}
