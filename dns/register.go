package dns

import (
	"fmt"
	"net/netip"
	"slices"
)

// Register adds addr to name and announces the entry to all peers. The owner is any text of up to
// 1024 bytes, such as a container ID, by which [Table.Unregister] can select the entry later. The
// name must include the domain; the trailing dot is optional. A name that starts with "*." is a
// wildcard. Registering an existing entry announces it again.
//
// The error wraps [ErrOutsideDomain], [ErrInvalidName] or [ErrNotIPv4].
func (t *Table) Register(name, owner string, addr netip.Addr) error {
	if err := t.Check(name, owner, addr); err != nil {
		return err
	}
	return t.add(storedName(fqdn(name)), owner, addr.Unmap())
}

// Check returns the error that [Table.Register] would return. It changes nothing.
func (t *Table) Check(name, owner string, addr netip.Addr) error {
	name = fqdn(name)
	if !within(lower(name), t.cfg.Domain) {
		return fmt.Errorf("dns: register %q: %w %s", name, ErrOutsideDomain, t.cfg.Domain)
	}
	if err := t.checkEntry(storedName(name), owner, addr.Unmap()); err != nil {
		return fmt.Errorf("dns: register %s: %w", name, err)
	}
	return nil
}

// checkEntry validates an entry of this peer, whose name is in the stored form.
func (t *Table) checkEntry(name, owner string, addr netip.Addr) error {
	if err := checkName(name); err != nil {
		return err
	}
	if len(owner) > maxOwner {
		return fmt.Errorf("%w: owner is %d bytes long, the limit is %d", ErrInvalidName, len(owner), maxOwner)
	}
	if !addr.Is4() && (!t.cfg.IPv6 || !addr.Is6() || addr.Zone() != "") {
		return fmt.Errorf("%w: %v", ErrNotIPv4, addr)
	}
	return nil
}

// add validates an entry of this peer, makes it live and announces it.
func (t *Table) add(name, owner string, addr netip.Addr) error {
	if err := t.checkEntry(name, owner, addr); err != nil {
		return err
	}

	e, changed := t.restore(Entry{Hostname: name, Origin: t.self, Owner: owner, Addr: addr})
	t.broadcast([]Entry{e})
	if changed {
		t.notify([]Entry{e})
	}
	return nil
}

// restore stores a live entry of this peer, superseding its tombstone if it has been removed
// before. It returns the stored entry, and whether the table has changed.
func (t *Table) restore(e Entry) (stored Entry, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.recs.get(e); ok {
		if old.Live() {
			return old, false
		}
		e.Version = old.Version + 1
	}
	t.changes.Add(1)
	return t.recs.put(e), true
}

// notify calls Config.OnChange.
func (t *Table) notify(entries []Entry) {
	if t.cfg.OnChange == nil {
		return
	}
	public := make([]Entry, len(entries))
	for i, e := range entries {
		public[i] = e.public()
	}
	public = withoutAnnotations(public)
	if len(public) > 0 {
		t.cfg.OnChange(public)
	}
}

// A Match selects this peer's entries. An entry must match every non-zero field. The zero Match
// selects nothing, so that an accidentally empty field cannot remove all entries; use
// [Table.UnregisterAll] for that.
type Match struct {
	Name  string     // fully qualified and case-insensitive; the trailing dot is optional
	Owner string     // compared exactly
	Addr  netip.Addr // compared exactly
}

// normal returns m with its fields normalized for comparison with a key.
func (m Match) normal() Match {
	if m.Name != "" {
		m.Name = lower(fqdn(m.Name))
	}
	m.Addr = m.Addr.Unmap()
	return m
}

func (m Match) matches(k key) bool {
	return (m.Name == "" || m.Name == publicName(k.name)) && (m.Owner == "" || m.Owner == k.owner) &&
		(!m.Addr.IsValid() || m.Addr == k.addr)
}

// Unregister removes this peer's entries that match m, announces the removal to all peers, and
// returns the number of entries removed. It cannot remove other peers' entries.
func (t *Table) Unregister(m Match) int {
	if m == (Match{}) {
		return 0
	}
	return t.remove(m.normal(), anyKey)
}

// UnregisterAll is like [Table.Unregister], but removes all of this peer's entries.
func (t *Table) UnregisterAll() int { return t.remove(Match{}, anyKey) }

func anyKey(key) bool { return true }

// remove removes this peer's entries that match m and pass a filter.
func (t *Table) remove(m Match, which func(key) bool) int {
	removed := t.markRemoved(m, which, t.cfg.Now().Unix())
	t.broadcast(removed)
	t.notify(removed) // last, because Config.OnChange may wait for a disk
	return len(withoutAnnotations(slices.Clone(removed)))
}

// markRemoved replaces the selected entries of this peer with tombstones, and returns the
// tombstones.
func (t *Table) markRemoved(m Match, which func(key) bool, now int64) (removed []Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, rec := range t.recs.candidates(m) {
		if e := rec.Entry; e.Origin == t.self && e.Live() && m.matches(rec.key) && which(rec.key) {
			e.Tombstone, e.Version = now, e.Version+1
			removed = append(removed, t.recs.put(e))
		}
	}
	if len(removed) > 0 {
		t.changes.Add(1)
	}
	return removed
}

// broadcast sends entries to all peers.
func (t *Table) broadcast(entries []Entry) {
	t.byFamily(entries, func(s *state, entries []Entry) { s.sender.Broadcast(t.newUpdate(t.cfg.Now().Unix(), entries)) })
}

// byFamily splits entries into IPv4 and IPv6, and calls f with the state and the entries of each
// family that is present. f may keep and modify its slice.
func (t *Table) byFamily(entries []Entry, f func(*state, []Entry)) {
	t.joining.Wait()
	v4, v6 := make([]Entry, 0, len(entries)), []Entry(nil)
	for _, e := range entries {
		if e.Addr.Is6() {
			v6 = append(v6, e)
		} else {
			v4 = append(v4, e)
		}
	}
	if len(v6) > 0 {
		f(t.state6, v6)
	}
	if len(v4) > 0 {
		f(t.state, v4)
	}
}
