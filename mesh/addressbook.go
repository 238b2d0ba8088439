package mesh

import (
	"fmt"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/peer"
)

// AddressBook returns the names and addresses of the members that this peer knows, including the members that it
// has lost. Store the result from time to time, and pass it to [Router.RestoreAddressBook] in the next run.
// The hosts of a site then find each other even if they boot while their targets are unreachable.
//
// The result holds no keys. It needs about 100 bytes for each member, and stays the same while the mesh does.
func (r *Router) AddressBook() []byte {
	var b addressbook.Book
	<-r.loop.Do(func() { b = r.planner.AddressBook() })
	return b.Encode()
}

// RestoreAddressBook adds the members that [Router.AddressBook] returned in a previous run. Call it before
// [Router.Run]. The router dials them, nearest first, unless its targets lead to most of them within a few seconds.
// [gossip.Map.WaitSync] waits about half a minute for their data, so a restarted peer without targets does not
// take an empty map for the real map.
//
// RestoreAddressBook ignores the book of another peer. It also ignores the book if all targets have been
// replaced, because the peer may now belong to another mesh. It fails only if the book is malformed.
func (r *Router) RestoreAddressBook(data []byte) error {
	b, err := addressbook.Parse(data)
	if err != nil {
		return fmt.Errorf("mesh: restore address book: %w", err)
	}

	<-r.loop.Do(func() {
		if b.Owner == r.cfg.Name && sameMesh(b.Targets, r.planner.ConfiguredAddresses()) {
			r.planner.RestoreAddressBook(b)
		}
	})
	return nil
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
	for i, e := range r.graph.Entries() {
		if alive, _ := r.state(i); alive && r.connected(e) && !r.graph.IsLeaf(e.Name) {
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
