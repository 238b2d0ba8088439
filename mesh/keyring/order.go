package keyring

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// A kind says what an order does.
type kind byte

const (
	kindRevoke  kind = 1
	kindRestore kind = 2
	kindAdd     kind = 3 // accept the new password
	kindPromote kind = 4 // dial with the new password
	kindRemove  kind = 5 // accept only the new password
)

const (
	signaturePrefix = "overweave order 1"
	headerSize      = ed25519.SignatureSize + 1 + 8 // signature, kind, serial

	// rotationLifetime is how long a step of a rotation is valid. It tolerates skewed clocks, and keeps a
	// host that was offline from applying a step after the password has been changed by other means.
	rotationLifetime = time.Hour
)

var (
	errMalformed = errors.New("malformed order")
	errSignature = errors.New("the order is not signed with this peer's operator key")
)

// An order is a signed instruction from the operator. Of all orders about one subject, only the order with
// the highest serial number counts, so replaying an older order has no effect.
type order struct {
	raw    []byte
	kind   kind
	serial uint64               // Unix time in nanoseconds, or higher if an earlier order requires that
	target peer.Identity        // of a revocation
	sealed map[peer.Name][]byte // of a rotation: the new password for each recipient
}

// rotation is the subject of all steps of rotations. Every other subject is the name of a peer.
const rotation peer.Name = 0

func (o *order) subject() peer.Name { return o.target.Name }

func (o *order) expired(now time.Time) bool {
	return o.subject() == rotation && now.Sub(time.Unix(0, int64(o.serial))) > rotationLifetime
}

// supersedes reports whether o replaces old, which may be nil. All peers break ties in the same way.
func (o *order) supersedes(old *order) bool {
	return old == nil || o.serial > old.serial || o.serial == old.serial && bytes.Compare(o.raw, old.raw) > 0
}

// sign returns the encoded order.
func (o *order) sign(key ed25519.PrivateKey) []byte {
	b := binary.BigEndian.AppendUint64([]byte{byte(o.kind)}, o.serial)
	if o.kind <= kindRestore {
		b = append(o.target.Name.AppendBytes(b), o.target.Key[:]...)
	}
	for _, name := range slices.Sorted(maps.Keys(o.sealed)) {
		b = binary.BigEndian.AppendUint16(name.AppendBytes(b), uint16(len(o.sealed[name])))
		b = append(b, o.sealed[name]...)
	}
	return append(ed25519.Sign(key, append([]byte(signaturePrefix), b...)), b...)
}

// parseOrder verifies and decodes an order. The result refers to raw.
func parseOrder(raw []byte, operator peer.Key) (*order, error) {
	if len(raw) < headerSize {
		return nil, errMalformed
	}
	signature, body := raw[:ed25519.SignatureSize], raw[ed25519.SignatureSize:]
	if !ed25519.Verify(operator[:], append([]byte(signaturePrefix), body...), signature) {
		return nil, errSignature
	}
	return decodeOrder(raw)
}

// decodeOrder is like parseOrder, but does not verify the signature.
func decodeOrder(raw []byte) (*order, error) {
	if len(raw) < headerSize {
		return nil, errMalformed
	}

	r := cursor.New(raw[ed25519.SignatureSize:])
	o := &order{raw: raw, kind: kind(r.Byte()), serial: r.BigEndian(8)}
	switch o.kind {
	case kindRevoke, kindRestore:
		o.target.Name = peer.Name(r.BigEndian(peer.NameSize))
		r.Require(o.target.Name != rotation && r.Len() == len(o.target.Key))
		copy(o.target.Key[:], r.Next(uint64(r.Len())))
	case kindAdd, kindPromote, kindRemove:
		for o.sealed = map[peer.Name][]byte{}; r.Len() > 0; {
			name := peer.Name(r.BigEndian(peer.NameSize))
			o.sealed[name] = r.Next(r.BigEndian(2))
		}
	default:
		return nil, errMalformed
	}
	if r.Bad() {
		return nil, errMalformed
	}
	return o, nil
}

// orders holds the latest order for each subject. It implements [gossip.DigestData].
type orders map[peer.Name]*order

// Encode implements [gossip.Data].
func (s orders) Encode() (messages [][]byte) {
	for _, subject := range slices.Sorted(maps.Keys(s)) {
		messages = append(messages, s[subject].raw)
	}
	return messages
}

// Merge implements [gossip.Data].
func (s orders) Merge(other gossip.Data) gossip.Data {
	union := maps.Clone(s)
	more, _ := other.(orders)
	for subject, o := range more {
		if o.supersedes(union[subject]) {
			union[subject] = o
		}
	}
	return union
}

// Digest implements [gossip.DigestData]. A signature stands for its order.
func (s orders) Digest() []byte {
	hash := sha256.New()
	for _, raw := range s.Encode() {
		_, _ = hash.Write(raw[:ed25519.SignatureSize]) // never fails
	}
	return hash.Sum(nil)
}

// Diff implements [gossip.DigestData]. Orders are few and rarely change, so it returns all of them.
func (s orders) Diff(digest []byte) (gossip.Data, error) {
	if bytes.Equal(s.Digest(), digest) {
		return nil, nil
	}
	return s, nil
}
