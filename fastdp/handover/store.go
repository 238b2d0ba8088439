package handover

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/internal/base/descriptor"
)

const (
	// maxFiles limits the files of all entries. The kernel counts descriptors in flight for each
	// user. Above its own RLIMIT_NOFILE, which is often 1024, a process of that user can no longer pass
	// descriptors unless it is privileged. That would affect containers that run as root.
	maxFiles = 512

	maxEntryFiles = 32
	maxName       = 255
)

var errFull = fmt.Errorf("the handover is limited to %d files", maxFiles)

// A Store is the content of a handover. It is safe for concurrent use, but only one Store may use a
// handover at a time. A nil or closed Store keeps nothing.
type Store struct {
	log *slog.Logger

	mu        sync.Mutex
	queue     *queue                // nil after Close
	sizes     map[string]int        // the number of files of each entry in the queue
	unclaimed map[string][]*os.File // duplicates of the previous run's entries that nobody has resumed
	warned    bool                  // about errFull
}

// Load reads a handover that [New] has created in this process or in an earlier process. The caller
// keeps the ownership of the file, which must stay open until Close. If the file is nil, so is the Store.
// Load discards the entries of a handover that was created in another network namespace.
//
// The log receives a message for each socket that cannot be resumed or kept, and may be nil.
func Load(file *os.File, log *slog.Logger) (*Store, error) {
	if file == nil {
		return nil, nil
	}
	q, err := openQueue(file)
	if err != nil {
		return nil, err
	}
	s := &Store{log: cmp.Or(log, slog.New(slog.DiscardHandler)), queue: q, sizes: map[string]int{}, unclaimed: map[string][]*os.File{}}
	entries := q.receiveAll()
	usable := q.isLocal() // sockets stay in the network namespace in which they were created
	for _, e := range entries {
		if usable && s.sizes[e.name] == 0 && s.add(e) == nil {
			s.unclaimed[e.name] = e.files
		} else {
			descriptor.Close(e.files)
		}
	}
	return s, nil
}

// Check returns an error unless a file is a handover. It does not change the content.
func Check(file *os.File) error {
	_, err := openQueue(file)
	return err
}

// A Keepable is a socket or device that a Store can keep, such as a sleeve.Socket or a port.TAP.
type Keepable interface {
	// Files returns duplicates of the descriptors, which the caller closes.
	Files() ([]*os.File, error)
}

// Open returns the result of resume, if the previous run has left an entry and resume accepts its files.
// Otherwise it drops the entry, calls open, and keeps the result for the next run. resume must duplicate
// the files that it uses, as [net.FileConn] does.
//
// The name has at most 255 bytes. It must describe every setting that resume cannot verify in the files
// themselves, because the next run may be another release with other settings. Start it with the name
// of your program, so that it differs from the names that the SDK uses.
//
// Open fails only if open fails. A result that cannot be kept still works during this run.
func Open[T Keepable](s *Store, name string, resume func([]*os.File) (T, error), open func() (T, error)) (T, error) {
	if s == nil {
		return open()
	}
	if files := s.claim(name); files != nil {
		resumed, err := resume(files)
		descriptor.Close(files)
		if err == nil {
			return resumed, nil
		}
		s.log.Info("socket of the previous run discarded", "socket", name, "err", err)
	}
	s.Drop(name)
	opened, err := open()
	if err == nil {
		s.keep(name, opened)
	}
	return opened, err
}

func (s *Store) claim(name string) []*os.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	files := s.unclaimed[name]
	delete(s.unclaimed, name)
	return files
}

func (s *Store) keep(name string, k Keepable) {
	files, err := k.Files()
	defer descriptor.Close(files)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queue == nil {
		return
	}
	if err == nil {
		s.drop([]string{name}) // a concurrent Open may have used the name
		err = s.add(entry{name, files})
	}
	if err == nil || err == errFull && s.warned {
		return
	}
	s.warned = s.warned || err == errFull
	s.log.Warn("socket will not survive a restart", "socket", name, "err", err)
}

// add appends an entry to the queue. The caller still owns the files.
func (s *Store) add(e entry) error {
	total := len(e.files)
	for _, size := range s.sizes {
		total += size
	}
	switch {
	case e.name == "" || len(e.name) > maxName || len(e.files) == 0 || len(e.files) > maxEntryFiles:
		return errors.New("invalid entry")
	case total > maxFiles:
		return errFull
	}
	if err := s.queue.send(e); err != nil {
		return err
	}
	s.sizes[e.name] = len(e.files)
	return nil
}

// Has reports whether an entry is kept for the next run.
func (s *Store) Has(name string) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sizes[name] > 0
}

// Unclaimed returns the names with a prefix that the previous run has left, and that have not been
// passed to [Open].
func (s *Store) Unclaimed(prefix string) []string {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.unclaimed)), func(name string) bool { return !strings.HasPrefix(name, prefix) })
}

// DropOutdated drops the entries whose names start with kind, unless they start with current. Call it
// before opening sockets that would conflict with the sockets for other settings.
func (s *Store) DropOutdated(kind, current string) {
	s.dropFunc(func(name string) bool { return strings.HasPrefix(name, kind) && !strings.HasPrefix(name, current) })
}

// Drop removes entries, and ignores names that have no entry. A socket is released when both its
// user has closed it and its entry has been dropped.
func (s *Store) Drop(names ...string) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(names)
}

// Clear drops all entries.
func (s *Store) Clear() { s.dropFunc(func(string) bool { return true }) }

func (s *Store) dropFunc(unwanted func(name string) bool) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(slices.DeleteFunc(slices.Collect(maps.Keys(s.sizes)), func(name string) bool { return !unwanted(name) }))
}

// drop moves all other entries from the head of the queue to its tail. That preserves their order, which
// matters when the handover itself is closed: the kernel then releases the oldest entry last.
func (s *Store) drop(names []string) {
	unwanted := map[string]bool{}
	for _, name := range names {
		descriptor.Close(s.unclaimed[name])
		delete(s.unclaimed, name)
		if s.sizes[name] > 0 {
			unwanted[name] = true
		}
	}
	if len(unwanted) == 0 {
		return
	}
	for range len(s.sizes) {
		e, err := s.queue.receive()
		if err != nil {
			return
		}
		if unwanted[e.name] || len(e.files) == 0 || s.queue.send(e) != nil {
			delete(s.sizes, e.name)
		}
		descriptor.Close(e.files)
	}
}

// Close ends the use of the handover, and leaves its entries for the next run.
func (s *Store) Close() error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, files := range s.unclaimed {
		descriptor.Close(files)
	}
	s.queue, s.sizes, s.unclaimed = nil, nil, nil
	return nil
}

// An entry is a datagram in the handover. Its payload is the name.
type entry struct {
	name  string
	files []*os.File
}
