package mesh

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/format/identityrecord"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// This file keeps the identity and the short ID in Config.Store, and runs the goroutines that keep
// the records up to date.

// IdentityKey returns the private key that authenticates this peer. Package keyring uses it to
// decrypt new passwords. See [Config.IdentityKey].
func (r *Router) IdentityKey() ed25519.PrivateKey { return slices.Clone(r.cfg.IdentityKey) }

// loadIdentity fills in Name and IdentityKey from the store, and generates them if the store does not
// have them. It returns the record to store, or nil if the stored record is current.
func (c *Config) loadIdentity() (unsaved []byte, err error) {
	if c.Store == nil {
		return nil, nil
	}

	data, err := c.Store.Load(record.Identity)
	if err != nil {
		return nil, fmt.Errorf("mesh: load record %q: %w", record.Identity, err)
	}

	var stored identityrecord.Identity
	if len(data) > 0 {
		if stored, err = identityrecord.Parse(data); err != nil {
			return nil, fmt.Errorf("mesh: record %q in Config.Store is damaged: %w; restore it from a backup, or delete it to start as a new peer", record.Identity, err)
		}
	}

	// A new name gets a new key, so that a cloned host does not keep the key of its original.
	c.Name = cmp.Or(c.Name, stored.Name, peer.Random())
	id := identityrecord.Identity{Name: c.Name}
	if stored.Name == c.Name {
		id.Seed = stored.Seed
	}

	// A configured key is not stored, because the program may keep it in a safer place.
	if c.IdentityKey == nil {
		if len(id.Seed) == 0 {
			_, key, _ := ed25519.GenerateKey(nil) // never fails
			id.Seed = key.Seed()
		}
		c.IdentityKey = ed25519.NewKeyFromSeed(id.Seed)
	}

	if id.Name == stored.Name && bytes.Equal(id.Seed, stored.Seed) {
		return nil, nil
	}
	return id.Encode(), nil
}

// loadShortID returns the short ID of the previous run, or zero if it is unknown.
func (w *recorder) loadShortID() (id peer.ShortID) {
	w.load(record.ShortID, func(data []byte) (err error) {
		id, err = peer.ParseShortID(string(data))
		return err
	})
	return id
}

// keepRecords updates the records until ctx is done. The returned function stores the last changes,
// and waits for the store. Call it after the loop has ended.
func (r *Router) keepRecords(ctx context.Context) (finish func()) {
	if r.cfg.Store == nil {
		return func() {}
	}

	var keepers sync.WaitGroup
	keepers.Go(func() { r.keepShortID(ctx) })
	keepers.Go(func() { r.keepAddressBook(ctx) })
	keepers.Go(func() { r.records.retry(ctx) })

	return func() {
		keepers.Wait()
		r.saveShortID()
		r.saveAddressBook()
		<-r.records.flush()
	}
}

// keepShortID stores the short ID whenever the mesh has changed it. The kernels of all hosts forward
// frames by that ID, so the next run must have the same ID.
func (r *Router) keepShortID(ctx context.Context) {
	for {
		changed := r.changed.Next()
		r.saveShortID()

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (r *Router) saveShortID() {
	r.records.save(record.ShortID, []byte(r.view.Load().graph.Own().ShortID.String()))
}
