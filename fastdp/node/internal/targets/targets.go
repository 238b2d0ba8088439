// Package targets keeps the list of peers that a node connects to, and watches its first connections.
package targets

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh"
)

// List is the list of peers to connect to. It applies changes to the mesh and stores them. It is
// safe for concurrent use.
type List struct {
	store  *store.Store
	Router *mesh.Router // must be set before the list is changed

	forgetsBook bool // the stored address book belongs to another launch

	mu sync.Mutex // not held while the disk is written, because the status and the DNS server read the list
	targetsRecord
}

// Open returns the list of the previous run, including its changes, if the configured peers and the launch ID are
// the same as then, or if resume is set. Otherwise it returns the configured peers. It stores nothing.
func Open(s *store.Store, peers []string, resume bool, launchID string) *List {
	var stored storedTargets
	known := s.Get(store.KeyTargets, &stored)
	last := stored.record()
	given := canonical(peers)
	last.Given, last.Now = canonical(last.Given), canonical(last.Now)
	if !resume && (!known || !slices.Equal(last.Given, given) || last.Launch != launchID) {
		last.Now = given
	}
	l := &List{store: s, targetsRecord: targetsRecord{Given: given, Launch: launchID, Now: last.Now}}
	l.forgetsBook = !resume && last.Launch != launchID // a new "weave launch" dials only the peers it names
	return l
}

// Save stores the list that Open has chosen. It must precede all changes.
func (l *List) Save() error {
	if l.forgetsBook {
		if err := l.store.Set(store.KeyFormerPeers, bookRecord{}); err != nil {
			return err
		}
	}
	return l.store.Set(store.KeyTargets, l.stored())
}

// targetsRecord is the state of the list.
type targetsRecord struct {
	Given  []string // as configured
	Launch string   `json:",omitempty"` // nodeext.Options.LaunchID
	Now    []string // after Connect and Forget
}

// storedTargets is the stored form of the list. The last record that is present applies. Each start
// replaces all records, so a record cannot outlive a change that another release has made.
type storedTargets struct {
	targetsRecord // without alternate addresses, which release 0.9 cannot parse

	// Full is only read. Release 0.9 writes it if a target names its host, and then has only plain
	// addresses in the first record.
	Full *targetsRecord `json:",omitempty"`
	// Alternates is nil unless a target has an alternate address.
	Alternates *targetsRecord `json:",omitempty"`
}

func (r targetsRecord) stored() storedTargets {
	first := targetsRecord{
		Given:  hosttarget.WithoutAlternates(r.Given),
		Launch: r.Launch,
		Now:    hosttarget.WithoutAlternates(r.Now),
	}
	if slices.Equal(first.Given, r.Given) && slices.Equal(first.Now, r.Now) {
		return storedTargets{targetsRecord: r}
	}
	return storedTargets{targetsRecord: first, Alternates: &r}
}

func (s storedTargets) record() targetsRecord {
	return *cmp.Or(s.Alternates, s.Full, &s.targetsRecord)
}

// canonical returns the targets in canonical form. An old state file has them as they were typed.
func canonical(targets []string) (list []string) {
	for _, text := range targets {
		if t, err := input.Target(text); err == nil {
			text = t
		}
		list = append(list, text)
	}
	return list
}

// Current returns the peers to connect to.
func (l *List) Current() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.Now)
}

// maxTargets limits the list. A node needs only a few targets, because it discovers the other peers.
const maxTargets = 4096

// Connect adds peers to the list, or replaces the list. It accepts the valid addresses and returns
// an error for the invalid addresses.
func (l *List) Connect(replace bool, peers []string) (err error) {
	var valid []string
	for _, text := range input.List(peers...) {
		p, invalid := input.Target(text)
		if invalid == nil {
			invalid = mesh.CheckTarget(p)
		}
		if err = errors.Join(err, invalid); invalid == nil {
			valid = append(valid, p)
		}
	}
	if len(valid) == 0 && err != nil {
		return err
	}
	return errors.Join(err, l.connect(replace, valid), l.store.Flush())
}

func (l *List) connect(replace bool, valid []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var now []string
	if !replace {
		now = slices.Clone(l.Now)
	}
	for _, p := range valid {
		if !slices.Contains(now, p) {
			now = append(now, p)
		}
		if len(now) > maxTargets {
			return fmt.Errorf("too many peers to connect to: the limit is %d", maxTargets)
		}
	}
	l.Now = now
	l.store.SetLater(store.KeyTargets, l.stored())
	// The router gets all peers in one call, because their number sets the quorum for the first address ring.
	return l.Router.Connect(replace, valid...)
}

// Forget removes peers from the list.
func (l *List) Forget(peers []string) error {
	l.forget(peers)
	return l.store.Flush()
}

func (l *List) forget(peers []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	gone := canonical(input.List(peers...))
	for _, p := range l.Now {
		if slices.Contains(gone, hosttarget.Split(p).Address) { // the status shows only this part
			gone = append(gone, p)
		}
	}
	l.Router.Forget(gone...)
	l.Now = slices.DeleteFunc(slices.Clone(l.Now), func(p string) bool { return slices.Contains(gone, p) })
	l.store.SetLater(store.KeyTargets, l.stored())
}
