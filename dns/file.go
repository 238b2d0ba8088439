package dns

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/mesh/peer"
)

// Memory configures a file in which [Table.Run] saves the other peers' entries, so that the next run can
// answer lookups before it has heard from those peers.
//
// The next run never gossips the saved entries. It replaces a peer's entries when their current state has
// arrived, and drops them if that peer stays away. After a crash, the file may lack the latest changes. A
// missing or damaged file is ignored.
type Memory struct {
	// File is the path of the file. If it is empty, nothing is saved.
	File string
	// Epoch is stored in the file, and a file with another epoch is ignored. Use the ID of the machine's boot.
	Epoch string
	// MaxAge is how long saved entries are used after their peer was last known to be a member.
	// A bus with presence extends that time while the host answers. The default is one minute.
	MaxAge time.Duration
}

const (
	defaultMaxAge = time.Minute

	// smallFile is the size of the largest file that New loads itself, which takes a few milliseconds. Run
	// loads a larger file, so that a large cluster does not delay the start of the program.
	smallFile = 256 << 10
	// maxFile limits the memory for loading. It is enough for the default of Config.MaxEntries.
	maxFile = 128 << 20
	// fileSlack is how far the file may grow beyond twice its initial size before it is rewritten.
	fileSlack = 64 << 10

	// stampInterval is how often the time is written to the file of an unchanged table. After a crash, the
	// next run needs it to tell how old the entries are.
	stampInterval = 5 * time.Second
	// savePause is the minimum time between two writes. A large write is followed by a longer pause, which
	// limits the average to saveRate bytes per second.
	savePause = 100 * time.Millisecond
	saveRate  = 256 << 10
)

// file is the state of Memory.File. Writes are not synchronized with the disk, because the file only has to
// outlive the process.
type file struct {
	path   string
	header []byte
	wake   chan struct{} // signals that changed is not empty

	mu      sync.Mutex // may be locked while Table.mu is held
	changed map[peer.Name]bool

	// These fields belong to the goroutine that saves.
	room    int // the bytes that may still be appended; if it is not positive, the file must be rewritten
	failing bool
}

// openFile sets t.file, and loads the file if it is small.
func (t *Table) openFile() {
	t.file = &file{
		path: t.cfg.Memory.File, header: journalHeader(t.self, t.cfg.Memory.Epoch),
		wake: make(chan struct{}, 1), changed: map[peer.Name]bool{},
	}
	t.recs.touched = func(origin peer.Name) {
		if origin != t.self {
			t.file.markChanged(origin)
		}
	}
	if info, err := os.Stat(t.file.path); err != nil || info.Size() <= smallFile {
		t.load()
	}
}

func (f *file) markChanged(origin peer.Name) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.changed[origin] {
		f.changed[origin] = true
		chans.Wake(f.wake)
	}
}

func (f *file) takeChanged() map[peer.Name]bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := f.changed
	f.changed = map[peer.Name]bool{}
	return changed
}

// runFile loads the file if New has not done so, and saves the table until ctx is done.
func (t *Table) runFile(ctx context.Context) {
	if !t.startup.loaded.Load() {
		t.load()
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { t.verifyRemembered(ctx) })
	stamp := time.NewTicker(stampInterval)
	defer stamp.Stop()
	for running := true; running; {
		select {
		case <-t.file.wake:
		case <-stamp.C:
		case <-ctx.Done():
			running = false
		}
		pause := time.Duration(t.save()) * time.Second / saveRate
		_ = backoff.Sleep(ctx, min(max(pause, savePause), t.cfg.Memory.MaxAge/4)) // the select notices that ctx is done
	}
}

// load remembers the entries in the file.
func (t *Table) load() {
	saved, err := t.file.read()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.cfg.Log.Warn("saved DNS names ignored", "file", t.file.path, "err", err)
	}
	now := t.cfg.Now()
	if age := now.Sub(saved.at); age < 0 || age >= t.cfg.Memory.MaxAge { // a negative age means that the clock was set back
		saved = batch{}
	}
	for origin, p := range saved.parts {
		if p.since.IsZero() || p.since.After(saved.at) {
			p.since = saved.at
		}
		if origin != t.self && now.Sub(p.since) < t.cfg.Memory.MaxAge {
			t.loadPart(origin, p, now)
		}
	}
	var early []Entry // they have arrived while the file was being loaded
	t.pending.each(now, func(e *Entry) { early = append(early, *e) })
	t.reviseRemembered(early)
	t.startup.savedPeers = saved.peers
	t.startup.loaded.Store(true)
}

func (t *Table) loadPart(origin peer.Name, p part, now time.Time) {
	entries, err := t.decodeList(origin, p.list, now.Unix())
	if err != nil || len(entries) == 0 {
		return
	}
	t.membership.Lock()
	defer t.membership.Unlock()
	t.rememberAll(entries, func(Entry) bool { return true })
	if _, held := t.left[origin]; !held {
		t.hold(origin, absence{since: p.since, until: p.since.Add(t.cfg.Memory.MaxAge)})
	}
	if t.isMember(origin) { // OnPeerJoined may have been called already
		t.noteLeft(origin, false)
	}
}

func (f *file) read() (batch, error) {
	info, err := os.Stat(f.path)
	if err != nil {
		return batch{}, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxFile {
		return batch{}, fmt.Errorf("want a regular file of at most %d bytes", maxFile)
	}
	data, err := os.ReadFile(f.path)
	if err != nil {
		return batch{}, err
	}
	return replayJournal(data, f.header)
}

// save writes the changes to the file, and returns the number of bytes that it has tried to write.
func (t *Table) save() int {
	f := t.file
	origins := f.takeChanged()
	rewrite := f.room <= 0
	if rewrite {
		t.mu.RLock()
		for origin := range t.recs.origins {
			origins[origin] = true
		}
		t.mu.RUnlock()
		delete(origins, t.self)
	}
	update := t.batchOf(origins)
	if len(origins) == 0 && update.peers <= 1 { // a peer that is alone leaves its disk idle
		return 0
	}
	data := update.appendTo(nil)
	var err error
	if rewrite {
		err = f.rewrite(data)
	} else {
		err = f.append(data)
	}
	if err != nil {
		f.room = 0
		_ = os.Remove(f.path) // it is outdated; if it stays, its entries expire
		if !f.failing {
			t.cfg.Log.Warn("DNS names of other peers not saved", "err", err)
		}
	}
	f.failing = err != nil
	return len(data)
}

// batchOf returns the current parts of some origins.
func (t *Table) batchOf(origins map[peer.Name]bool) batch {
	update := batch{at: t.cfg.Now(), peers: len(t.cfg.Bus.Members()), parts: map[peer.Name]part{}}
	t.membership.Lock()
	holds := maps.Clone(t.left)
	t.membership.Unlock()
	for name := range holds {
		if !t.isMember(name) {
			update.peers++
		} else if !t.hasRemembered(name) {
			delete(holds, name)
		}
	}
	if !t.Ready() { // the mesh is still growing, so a crash must not lower the expectation
		update.peers = max(update.peers, t.startup.expectedPeers(t.cfg.Bus))
	}
	for origin := range origins {
		update.parts[origin] = part{holds[origin].since, t.appendLive(nil, origin)}
	}
	return update
}

// rewrite replaces the file with a single batch.
func (f *file) rewrite(data []byte) error {
	if err := atomicfile.WriteUnsynced(f.path, slices.Concat(f.header, data), 0o600); err != nil {
		return err
	}
	f.room = len(data) + fileSlack
	return nil
}

func (f *file) append(data []byte) error {
	out, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = out.Write(data)
	f.room -= len(data)
	return errors.Join(err, out.Close())
}
