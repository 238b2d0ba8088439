// Package shortbuf reports a mistake in the use of ReadFrames: a caller that reuses its batch without
// restoring the lengths of the buffers, which ReadFrames has shortened.
package shortbuf

import (
	"log/slog"
	"sync/atomic"
)

// A Warning is logged at most once. Its zero value is ready. It is safe for concurrent use.
type Warning struct{ logged atomic.Bool }

// Dropped is called when a port drops a frame of size bytes because it does not fit into buf. It logs
// the first frame that would have fit into the capacity of buf.
//
// It uses the default logger, because ports have no logger and the author of this mistake would not
// think of setting one. An error would end the read loop of a program that can live with the loss.
func (w *Warning) Dropped(port string, size int, buf []byte) {
	if size > cap(buf) || w.logged.Swap(true) {
		return
	}
	slog.Warn("frame dropped: ReadFrames uses only the length of a buffer, and shortens it; "+
		"restore the length of each Frame.Data before the next call",
		"port", port, "size", size, "len", len(buf), "cap", cap(buf))
}
