// Package state keeps everything that a peer needs from one run to the next in one directory: its name and
// identity key, the addresses of other members, its address ranges, named networks and so on.
//
//	st, err := state.Open(state.Config{Dir: "/var/lib/mydaemon"})
//	...
//	defer st.Close()
//	router, err := mesh.New(mesh.Config{Store: st, Listen: listen, Targets: peers, Password: password})
//	...
//	alloc, err := ipam.New(ipam.Config{Bus: router, Universe: subnet, Store: st.Addresses})
//	...
//	names, err := dns.New(dns.Config{Bus: router, Memory: st.Names})
//
// Packages mesh/keyring, ipam/network and fastdp/hostnet also take the [State] as Config.Store. Tests use
// [InMemory] instead of Open.
//
// Never copy the directory to a second host that runs at the same time, because both hosts would be the same
// peer. [The SDK reference] lists the files.
//
// [The SDK reference]: https://github.com/overweave/overweave/blob/main/docs/reference/sdk.md#state
package state

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/base/bootid"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/record"
)

// The entries of the directory.
const (
	addressesFile  = "addresses.db"
	addresses6File = "addresses6.db"
	namesFile      = "names"
	recordsDir     = "records"
)

// unclaimedLifetime is how long the sockets of the previous run wait for their users. It covers a slow start,
// such as a start that waits for a container runtime.
const unclaimedLifetime = 30 * time.Second

// ErrInUse is wrapped by the error of [Open] if the directory is open already.
var ErrInUse = errors.New("in use by another process")

// Config configures [Open]. Dir is required.
type Config struct {
	// Dir is the directory for the files. If it is missing, Open creates it with mode 0700. It may
	// also hold files of your program.
	Dir string
	// Handover is the file from [handover.New] that a supervisor passes to each run, or nil. It keeps
	// sockets and devices open during a restart. The caller owns the file, and must keep it open until Close.
	Handover *os.File
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

// A State is the stored state of one peer. It implements [record.Store], and its fields serve the parts
// that need another kind of store. It is safe for concurrent use.
type State struct {
	// Addresses is the value for [ipam.Config.Store].
	Addresses ipam.Store
	// Addresses6 is the value for [ipam.BlockConfig.Store].
	Addresses6 ipam.Store
	// Names is the value for [dns.Config.Memory]. Saved names are valid only within one boot, so it
	// saves nothing on systems that do not identify their boot as Linux does.
	Names dns.Memory

	records record.Store
	files   *handover.Store

	mu      sync.Mutex
	closers []func() error // called in reverse order
}

var _ record.Store = (*State)(nil)

// InMemory returns a State without files. It stays usable after Close, so a test can restart a daemon on it.
// Its field Names saves nothing.
func InMemory() *State {
	return &State{Addresses: new(ipam.MemStore), Addresses6: new(ipam.MemStore), records: new(record.MemStore)}
}

// Open opens or creates the state in a directory. Only one State at a time can have the directory open. Open waits
// two seconds for a process that is exiting, and then returns an error that wraps [ErrInUse].
//
// If the identity record is missing but an allocator's file exists, the peer takes its name from that file,
// and keeps its addresses.
func Open(c Config) (*State, error) {
	if c.Dir == "" {
		return nil, errors.New("state: Config.Dir is required; use InMemory for a peer without files")
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))

	s := new(State)
	if err := s.open(c); err != nil {
		return nil, errors.Join(fmt.Errorf("state: %w", err), s.Close())
	}
	return s, nil
}

func (s *State) open(c Config) error {
	dir, err := filepath.Abs(c.Dir) // the program may change its working directory
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	atomicfile.SyncDir(filepath.Dir(dir))

	// The lock on this file protects the whole directory, so it is opened first and closed last.
	s.Addresses, err = s.openAllocations(filepath.Join(dir, addressesFile))
	if err != nil {
		return err
	}
	s.Addresses6, err = s.openAllocations(filepath.Join(dir, addresses6File))
	if err != nil {
		return err
	}

	files, err := openRecordFiles(filepath.Join(dir, recordsDir))
	if err != nil {
		return err
	}
	s.records = files
	s.closers = append(s.closers, files.close)

	if err := s.checkIdentity(dir, c.Log); err != nil {
		return err
	}

	if boot := bootid.Read(""); boot != "" {
		s.Names = dns.Memory{File: filepath.Join(dir, namesFile), Epoch: boot}
	}
	return s.loadHandover(c)
}

func (s *State) openAllocations(path string) (ipam.Store, error) {
	file, err := ipam.OpenStore(path)
	if errors.Is(err, boltfile.ErrInUse) {
		return nil, fmt.Errorf("directory %s is %w; stop that process, or give each peer its own directory", filepath.Dir(path), ErrInUse)
	}
	if err != nil {
		return nil, explainAllocations(err)
	}

	s.closers = append(s.closers, file.Close)
	return file, nil
}

// explainAllocations adds the remedy to an error about a damaged file of an allocator.
func explainAllocations(err error) error {
	if !errors.Is(err, ipam.ErrCorrupt) {
		return err
	}
	return fmt.Errorf("%w; restore the file from a backup, or delete it once none of its addresses is in use", err)
}

// loadHandover must follow the lock on the directory, because a running daemon may use the same handover.
func (s *State) loadHandover(c Config) error {
	files, err := handover.Load(c.Handover, c.Log)
	if err != nil {
		return fmt.Errorf("invalid Config.Handover: %w", err)
	}
	if files == nil {
		return nil
	}

	// An entry that this run has no use for would hold its port or device for ever.
	expiry := time.AfterFunc(unclaimedLifetime, func() { files.Drop(files.Unclaimed("")...) })

	s.files = files
	s.closers = append(s.closers, func() error {
		expiry.Stop()
		return files.Close()
	})
	return nil
}

// Handover returns the content of [Config.Handover], or nil without that file. A hostnet.Host takes it from its
// store. Entries of the previous run that nobody has resumed are dropped 30 seconds after Open.
func (s *State) Handover() *handover.Store { return s.files }

// Load implements [record.Store].
func (s *State) Load(key record.Key) ([]byte, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	return s.records.Load(key)
}

// Save implements [record.Store].
func (s *State) Save(key record.Key, data []byte) error {
	if err := checkKey(key); err != nil {
		return err
	}
	return s.records.Save(key, data)
}

// Close closes the files, and leaves the entries of the handover for the next run. Call it after the parts that
// use the State have stopped. Close is idempotent. Afterwards, the errors of Load and Save wrap [os.ErrClosed],
// unless the State is in memory.
func (s *State) Close() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, closer := range slices.Backward(s.closers) {
		err = errors.Join(err, closer())
	}
	s.closers = nil
	return err
}
