package mesh

import (
	"context"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// The address book lists the names and addresses of the members that this peer knows, including the members
// that it has lost. With the book of the previous run, the hosts of a site find each other even if they boot while
// their targets are unreachable.

// The book is stored soon after the first connection, because a new host may lose power at any time,
// and then ever more rarely. A host that joins later has this host in its own book.
const (
	firstBookSave = time.Second
	lastBookSave  = 10 * time.Minute
)

// storedBook is the state of the address book in Config.Store. It belongs to the loop.
type storedBook struct {
	loaded      *addressbook.Book // from the previous run; nil once it has been restored
	final       *addressbook.Book // see freezeAddressBook; nil until then
	replaceable bool              // the stored book may be overwritten
}

func (r *Router) loadAddressBook() {
	r.records.load(record.AddressBook, func(data []byte) error {
		b, err := addressbook.Parse(data)
		if err == nil {
			r.book.loaded = &b
		}
		return err
	})
	<-r.loop.Do(r.restoreAddressBook)
}

// restoreAddressBook passes the loaded book to the planner if the book matches the targets. New calls it, because
// a WaitSync that precedes Run must wait for the members too. Connect calls it again, because a program may add
// its targets until the router starts. It must be called on the loop.
func (r *Router) restoreAddressBook() {
	b := r.book.loaded
	if b == nil || r.started() {
		return
	}

	// If all targets have been replaced, the peer may now belong to another mesh.
	if b.Owner != r.cfg.Name || !sameMesh(b.Targets, r.planner.ConfiguredAddresses()) {
		return
	}

	r.planner.RestoreAddressBook(*b)
	r.book.loaded = nil
	r.book.replaceable = true
}

// keepAddressBook stores the address book from time to time, until ctx is done.
func (r *Router) keepAddressBook(ctx context.Context) {
	var restored bool
	<-r.loop.Do(func() { restored = r.book.replaceable })

	// Without a member there is nothing to store, and the short pauses would be used up in vain.
	for !restored {
		changed := r.changed.Next()
		if r.view.Load().graph.Reachable() > 0 {
			break
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}

	pause := backoff.Delay{Min: firstBookSave, Max: lastBookSave}
	for backoff.Sleep(ctx, pause.Next()) == nil {
		r.saveAddressBook()
	}
}

// freezeAddressBook takes the last copy of the book before a stopping router loses its first connection. Afterwards the
// planner no longer knows which members were neighbours. It must be called on the loop.
func (c *core) freezeAddressBook() {
	if c.cfg.Store != nil && c.book.final == nil && c.departing() {
		c.book.final = new(c.planner.AddressBook())
	}
}

// saveAddressBook starts to store the address book if it has changed.
func (r *Router) saveAddressBook() {
	var b addressbook.Book
	var replaceable bool
	<-r.loop.Do(func() {
		if r.book.final != nil {
			b = *r.book.final
		} else {
			b = r.planner.AddressBook()
		}

		// New targets may only be mistyped, so a book that was ignored stays until they have led to a peer.
		r.book.replaceable = r.book.replaceable || len(b.Members) > 0
		replaceable = r.book.replaceable
	})

	if replaceable {
		r.records.save(record.AddressBook, b.Encode())
	}
}

// ForgetPeers removes absent peers from the address book, so that their addresses are not dialled any more. Use it
// for peers that are gone for good, but could not call [Router.Leave]. It changes no targets, and a peer that
// returns is remembered again.
func (r *Router) ForgetPeers(names ...peer.Name) {
	<-r.loop.Do(func() { r.planner.ForgetPeers(names) })
}

var _ dial.Health = (*membership)(nil)

// Alive implements dial.Health.
func (m *membership) Alive(name peer.Name) bool { return m.published.isAlive(name) }

// LiveServers implements dial.Health.
func (m *membership) LiveServers() (n int) {
	r := m.published
	for e := range r.live() {
		if !r.graph.IsLeaf(e.Name) {
			n++
		}
	}
	return n
}

// Responds implements dial.Health.
func (m *membership) Responds(name peer.Name) bool {
	return m.connected(name) && !m.neighbours[name].unresponsive()
}

// Standby implements dial.Health.
func (m *membership) Standby(name peer.Name) bool {
	return m.connected(name) && m.neighbours[name].standby
}

// Revoked implements dial.Health.
func (m *membership) Revoked(name peer.Name) bool { return m.keys.policy.Load().RevokedNames[name] }
