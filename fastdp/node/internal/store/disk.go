package store

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
)

const (
	// stallTime is how long a write may take before the disk counts as stalled. A busy disk can need a second or two.
	stallTime = 5 * time.Second
	// retryInterval is how often a disk that has failed is tried again.
	retryInterval = 2 * time.Second
	// probeSize is how much room a disk must have to count as recovered. bbolt doubles a small file when it grows,
	// and the files of a host with a hundred workloads have about this size.
	probeSize = 256 << 10
)

// disk tracks the writes to all files of a node.
type disk struct {
	mu        sync.Mutex
	failure   error               // lasts until a probe has succeeded
	writes    map[*time.Time]bool // the start times of the writes in progress
	intercept func() error        // see Store.Intercept; may be nil
}

// observe calls write, and notes how it ends.
func (d *disk) observe(write func() error) (err error) {
	began := new(time.Now())
	d.mu.Lock()
	d.writes[began] = true
	intercept := d.intercept
	d.mu.Unlock()
	if intercept != nil {
		err = intercept()
	}
	if err == nil {
		err = write()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.writes, began)
	if err != nil && d.failure == nil && isDiskError(err) {
		d.failure = err
	}
	return err
}

// isDiskError reports whether an error is not about what was to be written.
func isDiskError(err error) bool {
	return !errors.Is(err, bolterrors.ErrKeyRequired) && !errors.Is(err, bolterrors.ErrKeyTooLarge) && !errors.Is(err, bolterrors.ErrValueTooLarge)
}

func (d *disk) hasFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failure != nil
}

// probe clears the failure if a new file can be written. A successful transaction would prove nothing, because
// bbolt reuses the free pages of its file on a full disk.
func (d *disk) probe(path string) {
	data := make([]byte, probeSize)
	_, _ = rand.Read(data) // never fails; a file system may compress zeros
	if d.observe(func() error { return writeAndRemove(path, data) }) != nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = nil
}

func writeAndRemove(path string, data []byte) error {
	return errors.Join(writeAndSync(path, data), os.Remove(path))
}

func writeAndSync(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// Trouble says why the node's files cannot be written, or returns "". It does not wait for the disk.
func (s *Store) Trouble() string {
	if s == nil {
		return ""
	}
	d, dir := &s.disk, filepath.Dir(s.path)
	d.mu.Lock()
	defer d.mu.Unlock()
	for began := range d.writes {
		if time.Since(*began) >= stallTime {
			return fmt.Sprintf("the disk of %s has stalled: a write has not finished after %v", dir, stallTime)
		}
	}
	if d.failure != nil {
		return fmt.Sprintf("the disk of %s cannot be written: %v", dir, d.failure)
	}
	return ""
}

// Intercept makes every write to the node's files call f first, and fail if f does. Tests simulate a full or
// stalled disk with it.
func (s *Store) Intercept(f func() error) {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	s.disk.intercept = f
}

// Watch returns an allocator's store whose writes count for [Store.Trouble]. It returns nil if file is nil.
func (s *Store) Watch(file ipam.Store) ipam.Store {
	if s == nil || file == nil {
		return file
	}
	return watched{file, s}
}

type watched struct {
	ipam.Store
	state *Store
}

func (w watched) Commit(c ipam.Change) error {
	return w.state.write(func() error { return w.Store.Commit(c) })
}

// write performs a write to any of the node's files.
func (s *Store) write(f func() error) error {
	err := s.disk.observe(f)
	if err != nil {
		chans.Wake(s.failed)
	}
	return err
}

// Run stores the deferred records, and notices when a disk that has failed works again. It returns when ctx is done.
func (s *Store) Run(ctx context.Context) error {
	if s == nil {
		<-ctx.Done()
		return nil
	}
	var retry <-chan time.Time
	for {
		select {
		case <-s.deferred.wake:
			_ = s.Flush() // Trouble reports the error
		case <-s.failed:
			if retry == nil {
				retry = time.After(retryInterval)
			}
		case <-retry:
			retry = nil
			if s.Flush() == nil && s.canRead() {
				s.disk.probe(s.path + ".probe")
			}
			if s.disk.hasFailed() {
				chans.Wake(s.failed)
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// canRead reports whether the state file is usable. A damaged file stays unusable even on a healthy disk.
func (s *Store) canRead() bool { return s.view(func(*bolt.Tx) error { return nil }) == nil }
