package keyring

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hpke"
	"crypto/sha512"
	"encoding/binary"
	"errors"
	"fmt"

	"filippo.io/edwards25519"

	"github.com/overweave/overweave/mesh/peer"
)

// A password is encrypted with HPKE (RFC 9180) to the X25519 form of the recipient's Ed25519 identity
// key. The operator therefore has to confirm only one key for each peer, and the peer may be offline.

const (
	// maxPassword is the longest password that a rotation can send, in bytes.
	maxPassword = 1024
	// padTo hides the exact length of a password from peers that are not recipients.
	padTo = 32
)

var errNotRecipient = errors.New("the rotation is addressed to another identity key")

func sealInfo(to peer.Name, serial uint64) []byte {
	return binary.BigEndian.AppendUint64(to.AppendBytes([]byte("overweave password 1")), serial)
}

func seal(password []byte, to peer.Identity, serial uint64) ([]byte, error) {
	point, err := new(edwards25519.Point).SetBytes(to.Key[:])
	if err != nil {
		return nil, fmt.Errorf("invalid identity key of %s", to.Name)
	}
	x, err := ecdh.X25519().NewPublicKey(point.BytesMontgomery())
	if err != nil {
		return nil, err
	}
	public, err := hpke.NewDHKEMPublicKey(x)
	if err != nil {
		return nil, err
	}
	padded := make([]byte, (len(password)/padTo+1)*padTo)
	padded[copy(padded, password)] = 0x80
	sealed, err := hpke.Seal(public, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), sealInfo(to.Name, serial), padded)
	if err != nil { // for example, a key of low order
		return nil, fmt.Errorf("invalid identity key of %s: %w", to.Name, err)
	}
	return sealed, nil
}

func unseal(sealed []byte, key ed25519.PrivateKey, self peer.Name, serial uint64) ([]byte, error) {
	scalar := sha512.Sum512(key.Seed()) // as in section 5.1.5 of RFC 8032; X25519 clamps it
	x, err := ecdh.X25519().NewPrivateKey(scalar[:32])
	if err != nil {
		return nil, err
	}
	private, err := hpke.NewDHKEMPrivateKey(x)
	if err != nil {
		return nil, err
	}
	padded, err := hpke.Open(private, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), sealInfo(self, serial), sealed)
	if err != nil {
		return nil, errNotRecipient
	}
	password, ok := bytes.CutSuffix(bytes.TrimRight(padded, "\x00"), []byte{0x80})
	if !ok || len(password) == 0 {
		return nil, errMalformed
	}
	return password, nil
}
