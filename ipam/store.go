package ipam

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// Holding is an allocated address and its owner.
type Holding struct {
	Owner string       `json:"owner"`
	Addr  netip.Prefix `json:"addr"` // the address, with its subnet's prefix length
}

// Saved is the content of a [Store].
type Saved struct {
	// State is the allocator's state, excluding the allocations, in an opaque encoding. It is nil
	// if no state has been committed.
	State []byte
	// Holdings lists the allocations in the order in which they were first stored.
	Holdings []Holding
	// Rewrite reports that the data was imported from another location or format, so the first
	// Commit must write all of it.
	Rewrite bool
}

// Origin returns the peer name and universe for which the state was saved. Both are zero if State
// is nil.
func (s Saved) Origin() (self peer.Name, universe netip.Prefix, err error) {
	if s.State == nil {
		return 0, netip.Prefix{}, nil
	}
	state, err := wire.DecodeSaved(s.State)
	if err != nil {
		return 0, netip.Prefix{}, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return state.Peer, state.Universe, nil
}

// Change is an atomic update to a [Store].
type Change struct {
	// Reset discards the store's content before the rest of the change is applied.
	Reset bool
	// State replaces the saved state, unless it is nil.
	State []byte
	// Delete lists addresses whose holdings are removed. Unknown addresses are ignored.
	Delete []netip.Addr
	// Put lists holdings to record. Each replaces any earlier holding of the same address. An
	// address never appears in both Delete and Put.
	Put []Holding
}

// Store persists an allocator's state so that it survives a crash at any point.
//
// The allocator never calls a Store concurrently. It calls Load once, and then Commit whenever
// something has changed. Commit must copy any data that it retains. The allocator takes ownership
// of the data that Load returns.
type Store interface {
	// Load returns the state as of the last successful Commit, or an empty Saved if nothing has
	// been committed. An error means that the content cannot be trusted, and prevents the allocator
	// from starting.
	Load() (Saved, error)

	// Commit applies c atomically, and returns nil only once c would survive a crash or power
	// failure. After an error, the change may or may not have been applied; the allocator retries
	// it later, and until then tells callers that their changes are not stored.
	//
	// Commit may be slow. The allocator batches the changes made in the meantime into the next
	// commit.
	Commit(c Change) error
}

// NoStore returns a [Store] that discards everything. It suits a peer that keeps no files, and whose addresses
// either end with its process or are listed in [Config.Adopt].
//
// Unlike with a [MemStore], an [Allocator] knows that nothing is stored. It expects to find the ranges of its
// previous run in the rings of other peers, and votes on reclaims only to fill a vacancy.
func NoStore() Store { return noStore{} }

type noStore struct{}

func (noStore) Load() (Saved, error) { return Saved{}, nil }
func (noStore) Commit(Change) error  { return nil }

// MemStore is an in-memory [Store]. It suits tests, and programs whose addresses are no longer in use
// once they have exited. It outlives an allocator, so a test can simulate a restart with it.
//
// The zero value is an empty store, ready to use. It is safe for concurrent use.
type MemStore struct {
	mu       sync.Mutex
	state    []byte
	holdings map[netip.Addr]numbered
	next     uint64
	fail     error
}

// numbered is a holding with a sequence number, which keeps the order in which holdings were first put.
type numbered struct {
	Holding
	seq uint64
}

var _ Store = (*MemStore)(nil)

// Load implements [Store].
func (s *MemStore) Load() (Saved, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Saved{State: slices.Clone(s.state), Holdings: inOrder(slices.Collect(maps.Values(s.holdings)))}, nil
}

// inOrder returns holdings in the order of their sequence numbers.
func inOrder(list []numbered) []Holding {
	slices.SortFunc(list, func(a, b numbered) int { return cmp.Compare(a.seq, b.seq) })
	out := make([]Holding, len(list))
	for i, n := range list {
		out[i] = n.Holding
	}
	return out
}

// Commit implements [Store].
func (s *MemStore) Commit(c Change) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fail != nil {
		return s.fail
	}
	if c.Reset {
		s.state, s.holdings = nil, nil
	}
	if s.holdings == nil {
		s.holdings = make(map[netip.Addr]numbered)
	}
	if c.State != nil {
		s.state = slices.Clone(c.State)
	}
	for _, a := range c.Delete {
		delete(s.holdings, a)
	}
	for _, h := range c.Put {
		n := numbered{h, s.next}
		if old, ok := s.holdings[h.Addr.Addr()]; ok {
			n.seq = old.seq
		} else {
			s.next++
		}
		s.holdings[h.Addr.Addr()] = n
	}
	return nil
}

// Fail makes every subsequent Commit return err. Passing nil restores normal operation.
func (s *MemStore) Fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fail = err
}
