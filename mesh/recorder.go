package mesh

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/record"
)

const (
	// diskPatience is how long a restart waits for the store. Other peers hold their frames meanwhile,
	// so a stalled disk must not prolong the restart by much.
	diskPatience = 250 * time.Millisecond
	// saveRetry is the time between two attempts to save a record.
	saveRetry = 10 * time.Second
)

// A recorder reads and writes the records that a router can do without. It writes on a goroutine of
// its own, and only logs errors. It is safe for concurrent use.
type recorder struct {
	store  record.Store // nil if nothing is stored
	log    *slog.Logger
	failed chan struct{} // signals that unsaved has records whose write has failed

	mu      sync.Mutex
	latest  map[record.Key][]byte // the content of each record, once all writes have succeeded
	unsaved map[record.Key]bool
	again   bool          // the writer has to make another pass
	writer  chan struct{} // closed when the writing goroutine exits; nil if there is no such goroutine

	failing map[record.Key]bool // belongs to the writing goroutine
}

func newRecorder(c Config) *recorder {
	return &recorder{
		store: c.Store, log: c.Log, failed: make(chan struct{}, 1),
		latest: map[record.Key][]byte{}, unsaved: map[record.Key]bool{}, failing: map[record.Key]bool{},
	}
}

// load passes a record to parse, unless the record is missing or cannot be read.
func (w *recorder) load(key record.Key, parse func([]byte) error) {
	if w.store == nil {
		return
	}

	data, err := w.store.Load(key)
	if err == nil && len(data) > 0 {
		w.mu.Lock()
		w.latest[key] = data
		w.mu.Unlock()

		err = parse(data)
	}
	if err != nil {
		w.log.Warn("stored record ignored", "record", key, "err", err)
	}
}

// save starts to write a record if it has changed. It does not block.
func (w *recorder) save(key record.Key, data []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if bytes.Equal(data, w.latest[key]) {
		return
	}
	w.latest[key] = data
	w.unsaved[key] = true
	w.startWriter()
}

// saveBriefly is like save, but waits for the write for up to diskPatience.
func (w *recorder) saveBriefly(key record.Key, data []byte) {
	w.save(key, data)

	select {
	case <-w.flush():
	case <-time.After(diskPatience):
	}
}

// flush tries to write all unsaved records. The result is closed when the attempt has ended.
func (w *recorder) flush() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.startWriter()
	return w.writer
}

// retry repeats the writes that have failed, until ctx is done.
func (w *recorder) retry(ctx context.Context) {
	for {
		select {
		case <-w.failed:
		case <-ctx.Done():
			return
		}

		if backoff.Sleep(ctx, saveRetry) == nil {
			w.flush()
		}
	}
}

// startWriter requests a pass over the unsaved records. The caller must hold mu.
func (w *recorder) startWriter() {
	w.again = true
	if w.writer == nil {
		w.writer = make(chan struct{})
		go w.write()
	}
}

func (w *recorder) write() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for w.again {
		w.again = false
		for key := range maps.Clone(w.unsaved) {
			data := w.latest[key]
			delete(w.unsaved, key)

			w.mu.Unlock()
			err := w.store.Save(key, data)
			w.report(key, err)
			w.mu.Lock()

			if err != nil {
				w.unsaved[key] = true
				chans.Wake(w.failed)
			}
		}
	}

	close(w.writer)
	w.writer = nil
}

// report logs when the writes of a record begin to fail, and when they succeed again.
func (w *recorder) report(key record.Key, err error) {
	switch {
	case err != nil && !w.failing[key]:
		w.log.Warn("record not stored", "record", key, "err", err)
	case err == nil && w.failing[key]:
		w.log.Info("record stored again", "record", key)
	}
	w.failing[key] = err != nil
}
