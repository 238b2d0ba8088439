package wire

import (
	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/gcmchain"
)

// A sealer encrypts the messages of one direction, and an opener decrypts them.
type (
	sealer interface {
		Seal(dst, msg []byte) []byte
	}
	opener interface {
		Open(dst, sealed []byte) ([]byte, error)
	}
)

// newSealer returns the negotiated cipher for messages that the dialler or the acceptor sends.
func (s *Session) newSealer(key crypto.Key, dialler bool) sealer {
	if s.gcm {
		return newGCM(key, dialler)
	}
	return crypto.NewStreamSealer(key, dialler)
}

// newOpener returns the counterpart of newSealer.
func (s *Session) newOpener(key crypto.Key, dialler bool) opener {
	if s.gcm {
		return newGCM(key, dialler)
	}
	return crypto.NewStreamOpener(key, dialler)
}

// A gcm seals or opens the messages of one direction with AES-256-GCM, which is several times as fast as
// secretbox. See section 7 of docs/protocol/handshake.md.
type gcm struct{ chain *gcmchain.Chain }

func newGCM(key crypto.Key, dialler bool) *gcm {
	if dialler {
		return &gcm{gcmchain.New(key, "overweave gcm dialler")}
	}
	return &gcm{gcmchain.New(key, "overweave gcm acceptor")}
}

func (g *gcm) Seal(dst, msg []byte) []byte { return g.chain.Seal(dst, msg, nil) }

func (g *gcm) Open(dst, sealed []byte) ([]byte, error) { return g.chain.Open(dst, sealed, nil) }
