package poll

import (
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestBusyReaderYields: with one CPU, a goroutine whose descriptor becomes ready runs at the end of the
// busy reader's time slice. If the reader did not yield, that would almost never happen.
//
// The test cannot demand it in every round. Every 10 ms, the runtime's monitor thread polls too. If it
// takes the event, the goroutine becomes runnable only when the kernel lets that thread continue.
func TestBusyReaderYields(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	in, out, err := os.Pipe()
	require.NoError(t, err)
	defer in.Close()
	defer out.Close()
	var received atomic.Int32
	go func() {
		for buf := make([]byte, 1); ; received.Add(1) {
			if _, err := in.Read(buf); err != nil {
				return
			}
		}
	}()
	raw, err := out.SyscallConn()
	require.NoError(t, err)
	var busy Reader
	busy.Init(func(uintptr) bool { return true })
	slice := func() {
		busy.sliceEnd = time.Nanosecond
		if err := busy.Read(raw, true); err != nil {
			t.Error(err)
		}
	}
	var inTime int
	for i := range int32(100) {
		_, err := out.Write([]byte{0})
		require.NoError(t, err)
		slice()
		slice() // one poll wakes both goroutines, in either order
		if received.Load() > i {
			inTime++
		}
		for received.Load() == i {
			runtime.Gosched()
		}
	}
	require.Greater(t, inTime, 50)
	require.NoError(t, out.Close())
	require.Error(t, busy.Read(raw, true))
	require.Zero(t, busyReaders.Load())
}
