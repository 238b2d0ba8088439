// Package gcmchain encrypts an ordered sequence of messages with AES-256-GCM, and replaces the key at
// fixed intervals. Mesh connections and pake.Conn use it. Section 7 of docs/protocol/handshake.md
// specifies the keys and nonces.
package gcmchain

import (
	"crypto/cipher"
	"encoding/binary"

	"github.com/overweave/overweave/crypto"
)

// messagesPerKey is how many messages share a key. Even if each had the size of the mesh's largest
// frame, they would stay below the limit that RFC 8446, section 5.5, sets for AES-GCM. A new key takes
// a few microseconds.
const messagesPerKey = 1 << 15

// A Chain either seals or opens the messages of one direction. It is not safe for concurrent use.
type Chain struct {
	secret crypto.Key // from which the next key is derived
	label  string
	aead   cipher.AEAD
	count  uint64 // messages so far
	nonce  [12]byte
}

// New returns a chain whose message count starts at 0. The key must come from a new key exchange, and
// each direction needs its own label. Otherwise nonces repeat.
func New(key crypto.Key, label string) *Chain {
	return &Chain{secret: key, label: label}
}

// Seal appends the next message to dst, encrypted and followed by a tag of [crypto.Overhead] bytes.
// The tag also authenticates header. The rules of [cipher.AEAD] for overlapping slices apply.
func (c *Chain) Seal(dst, msg, header []byte) []byte {
	c.advance()
	return c.aead.Seal(dst, c.nonce[:], msg, header)
}

// Open authenticates and decrypts the next message, and appends it to dst. After [crypto.ErrOpen], the
// caller must discard the chain.
func (c *Chain) Open(dst, sealed, header []byte) ([]byte, error) {
	c.advance()
	msg, err := c.aead.Open(dst, c.nonce[:], sealed, header)
	if err != nil {
		return dst, crypto.ErrOpen
	}
	return msg, nil
}

// advance sets the key and the nonce for the next message.
func (c *Chain) advance() {
	if c.count%messagesPerKey == 0 {
		keys, err := crypto.Derive(c.secret, c.label, 2*crypto.KeySize)
		if err == nil {
			c.secret = crypto.Key(keys[:crypto.KeySize])
			c.aead, err = crypto.NewAESGCM(crypto.Key(keys[crypto.KeySize:]))
		}
		if err != nil {
			panic(err) // both calls fail only for invalid lengths
		}
	}

	binary.BigEndian.PutUint64(c.nonce[4:], c.count)
	c.count++
}
