// Package identityrecord is the stored form of a peer's name and identity key.
package identityrecord

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"

	"github.com/overweave/overweave/mesh/peer"
)

// An Identity is the name of a peer, and the key that belongs to that name.
type Identity struct {
	Name peer.Name `json:"name"`
	Seed []byte    `json:"seed,omitempty"` // of the Ed25519 key; empty if no key is stored
}

// Encode returns the stored form of the identity.
func (id Identity) Encode() []byte {
	data, _ := json.Marshal(id) // all fields can be encoded
	return data
}

// Parse decodes and validates the result of Encode.
func Parse(data []byte) (Identity, error) {
	var id Identity
	if err := json.Unmarshal(data, &id); err != nil {
		return Identity{}, err
	}

	if !id.Name.IsValid() {
		return Identity{}, peer.ErrInvalidName
	}
	if len(id.Seed) != 0 && len(id.Seed) != ed25519.SeedSize {
		return Identity{}, fmt.Errorf("key of %d bytes, want %d", len(id.Seed), ed25519.SeedSize)
	}
	return id, nil
}
