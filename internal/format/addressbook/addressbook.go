// Package addressbook is the stored form of the members that a mesh router knows. Programs see it only
// as bytes. See docs/design/islands.md.
package addressbook

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Limits of a Book.
const (
	MaxMembers = 1024
	MaxAddrs   = 16 // in each list of addresses
)

// A Book lists the members that one peer knows.
type Book struct {
	Owner   peer.Name `json:"owner"`
	Targets []string  `json:"targets,omitempty"` // with other targets, the owner may belong to another mesh
	Members []Member  `json:"members,omitempty"`

	// Unnamed holds the addresses of neighbours that were stored by a release that kept no names.
	Unnamed []netip.AddrPort `json:"unnamed,omitempty"`
}

// A Member is what a peer remembers of another peer.
type Member struct {
	Name      peer.Name        `json:"name"`
	Addr      netip.AddrPort   `json:"addr,omitzero"`       // where connections to it were observed
	Published []netip.AddrPort `json:"published,omitempty"` // its further addresses
	Distance  int              `json:"distance"`            // how much its addresses differ from the owner's
	Neighbour bool             `json:"neighbour,omitempty"` // the owner has had a connection to it, at Addr
	Leaf      bool             `json:"leaf,omitempty"`
	Legacy    bool             `json:"legacy,omitempty"` // it may not support the PAKE
	Lost      time.Time        `json:"lost,omitzero"`    // zero if it was in the mesh, or had only just been lost
}

// Encode returns the stored form of the book.
func (b Book) Encode() []byte {
	data, _ := json.Marshal(b) // all fields can be encoded
	return data
}

// Parse decodes and validates the result of Encode.
func Parse(data []byte) (Book, error) {
	var b Book
	if err := json.Unmarshal(data, &b); err != nil {
		return Book{}, err
	}
	if len(b.Members) > MaxMembers {
		return Book{}, fmt.Errorf("%d members, limit %d", len(b.Members), MaxMembers)
	}
	if err := checkAddrs(b.Unnamed); err != nil {
		return Book{}, err
	}

	for _, m := range b.Members {
		if !m.Name.IsValid() {
			return Book{}, peer.ErrInvalidName
		}
		if err := checkAddrs(m.Published); err != nil {
			return Book{}, fmt.Errorf("member %s: %w", m.Name, err)
		}
	}
	return b, nil
}

func checkAddrs(list []netip.AddrPort) error {
	if len(list) > MaxAddrs {
		return fmt.Errorf("%d addresses, limit %d", len(list), MaxAddrs)
	}
	if slices.Contains(list, netip.AddrPort{}) {
		return errors.New("empty address")
	}
	return nil
}
