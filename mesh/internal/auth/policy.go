// Package auth decides which connections a peer's passwords and revocations admit, and authenticates
// open connections again when the passwords change. It has no sockets and no clock.
// docs/protocol/handshake.md specifies the messages.
package auth

import (
	"bytes"
	"crypto/subtle"
	"fmt"
	"slices"

	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// A Level ranks handshakes by strength.
type Level uint8

// The levels, weakest first.
const (
	None   Level = iota // unencrypted
	Legacy              // Weave Net's handshake with a password
	PAKE
)

// A Proof records how the remote end of a connection was authenticated.
type Proof struct {
	Level    Level
	Password []byte   // nil for None
	Identity peer.Key // zero unless the level is PAKE
}

// A Policy says which peers may connect. A Policy that is in use is never modified.
type Policy struct {
	Passwords    [][]byte // the first is tried first when dialling
	Min          Level    // applies only if there are passwords
	RevokedNames map[peer.Name]bool
	RevokedKeys  map[peer.Key]bool
}

// Keyring returns a deep copy of passwords without duplicates, or an error if they cannot be used.
func Keyring(passwords [][]byte) (ring [][]byte, err error) {
	for i, p := range passwords {
		if len(p) == 0 {
			return nil, fmt.Errorf("password %d is empty", i+1)
		}
		if !contains(ring, p) {
			ring = append(ring, bytes.Clone(p))
		}
		if len(ring) > pake.MaxPasswords {
			return nil, fmt.Errorf("more than %d passwords", pake.MaxPasswords)
		}
	}
	return ring, nil
}

func contains(ring [][]byte, password []byte) bool {
	return slices.ContainsFunc(ring, func(p []byte) bool { return subtle.ConstantTimeCompare(p, password) == 1 })
}

// Revokes reports whether a peer's name or identity key is revoked.
func (p *Policy) Revokes(name peer.Name, identity peer.Key) bool {
	return p.RevokedNames[name] || p.RevokedKeys[identity]
}

// Check returns an error unless the policy admits a connection with the given proof.
func (p *Policy) Check(proof Proof) error {
	switch {
	case proof.Level == None && (p.Min == None || len(p.Passwords) == 0):
		return nil
	case proof.Level == None:
		return fmt.Errorf("%w: the connection is unencrypted", reason.ErrPassword)
	case proof.Level < p.Min:
		return reason.ErrNoPAKE
	case !contains(p.Passwords, proof.Password):
		return fmt.Errorf("%w: the password of the connection was removed", reason.ErrPassword)
	}
	return nil
}
