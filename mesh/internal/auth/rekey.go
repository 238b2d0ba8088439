package auth

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// The steps of a rekey. The step is the first byte of each message.
const (
	StepRequest = 1 // the acceptor asks the dialler for an offer
	StepOffer   = 2
	StepAnswer  = 3
	StepConfirm = 4 // the dialler's last message under the old key
	StepDone    = 5 // the acceptor's last message under the old key
)

// Each exchange lets a neighbour that knows an old password guess the newer passwords. The burst
// allows for eight changes in a row that each need an attempt with every password.
const (
	exchangeInterval = time.Second
	exchangeBurst    = 8 * pake.MaxPasswords
)

var errTooManyExchanges = errors.New("too many key exchanges")

// A Stream is the encrypted connection that a Session rekeys.
type Stream interface {
	// SendRekey queues a message. If next is not nil, it encrypts everything after that message.
	SendRekey(step byte, body []byte, next *crypto.Key) error
	// SetReceiveKey sets the key for the messages after the message that is being handled.
	SetReceiveKey(crypto.Key)
}

// A Session holds the authentication state of an encrypted connection. It repeats the PAKE inside the
// connection on request, which proves that the remote end knows a current password and yields new keys.
// Only the dialler starts exchanges, so they cannot collide. A Session is safe for concurrent use, and
// any error from it must end the connection.
type Session struct {
	stream   Stream
	outbound bool

	mu     sync.Mutex
	proof  Proof
	key    crypto.Key // the current session key, to which the next exchange is bound
	rekeys uint64
	limit  ratelimit.Limiter

	// The exchange in progress.
	passwords [][]byte // dialler: not yet rejected, the offered password first; acceptor: as answered
	initiator *pake.Initiator
	responder *pake.Responder
	confirmed *crypto.Key // the dialler waits for StepDone
	again     bool        // the passwords changed at either end during the exchange
}

// NewSession returns the Session of a connection whose handshake produced proof and key.
func NewSession(s Stream, outbound bool, proof Proof, key crypto.Key) *Session {
	limit := ratelimit.Limiter{Interval: exchangeInterval, Burst: exchangeBurst}
	return &Session{stream: s, outbound: outbound, proof: proof, key: key, limit: limit}
}

// Proof returns how the remote end was last authenticated, and the number of completed rekeys. A nil
// Session stands for an unencrypted connection.
func (s *Session) Proof() (p Proof, rekeys uint64) {
	if s == nil {
		return p, 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.proof, s.rekeys
}

// Begin starts a rekey. If the two ends have no password in common, the connection keeps its keys and
// its proof. Begin does nothing if the connection uses the legacy handshake.
func (s *Session) Begin(passwords [][]byte, now time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.proof.Level != PAKE:
		return nil
	case s.outbound:
		return s.begin(passwords, now)
	}
	return s.stream.SendRekey(StepRequest, nil, nil)
}

func (s *Session) begin(passwords [][]byte, now time.Time) error {
	if s.again = s.initiator != nil || s.confirmed != nil; s.again {
		return nil
	}
	return s.offer(passwords, now)
}

// offer tries the first of the passwords, if there is any.
func (s *Session) offer(passwords [][]byte, now time.Time) error {
	if s.passwords = passwords; len(passwords) == 0 {
		return nil
	}
	if !s.limit.Allow(now) {
		return errTooManyExchanges
	}
	var offer []byte
	s.initiator, offer = pake.Start(passwords[0], Binding(s.key, "rekey"))
	return s.stream.SendRekey(StepOffer, offer, nil)
}

// Receive handles a rekey message, and reports whether it completed a rekey. passwords are the current
// local passwords. Receive must be called by the connection's reader.
func (s *Session) Receive(msg []byte, passwords [][]byte, now time.Time) (rekeyed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(msg) == 0 || s.proof.Level != PAKE {
		return false, fmt.Errorf("%w: rekey", reason.ErrMalformed)
	}
	switch step, body := msg[0], msg[1:]; {
	case step == StepRequest && s.outbound:
		return false, s.begin(passwords, now)
	case step == StepOffer && !s.outbound:
		return false, s.answer(body, passwords, now)
	case step == StepAnswer && s.initiator != nil:
		return false, s.confirm(body, passwords, now)
	case step == StepConfirm && s.responder != nil:
		r, err := s.responder.Finish(body)
		if err != nil {
			return false, fmt.Errorf("%w: rekey: %w", reason.ErrMalformed, err)
		}
		s.finish(r.Key, s.passwords[r.Index])
		return true, s.stream.SendRekey(StepDone, nil, &r.Key)
	case step == StepDone && s.confirmed != nil:
		if s.finish(*s.confirmed, s.passwords[0]); s.again {
			err = s.begin(passwords, now)
		}
		return true, err
	}
	return false, fmt.Errorf("%w: unexpected step %d of a rekey", reason.ErrMalformed, msg[0])
}

func (s *Session) answer(offer []byte, passwords [][]byte, now time.Time) (err error) {
	if !s.limit.Allow(now) {
		return errTooManyExchanges
	}
	var answer []byte
	if s.responder, answer, err = pake.Respond(passwords, Binding(s.key, "rekey"), offer); err != nil {
		return fmt.Errorf("rekey: %w", err)
	}
	s.passwords = passwords
	return s.stream.SendRekey(StepAnswer, answer, nil)
}

func (s *Session) confirm(answer []byte, passwords [][]byte, now time.Time) error {
	r, confirmation, err := s.initiator.Finish(answer)
	s.initiator = nil
	switch {
	case errors.Is(err, pake.ErrPassword) && s.again:
		return s.begin(passwords, now)
	case errors.Is(err, pake.ErrPassword):
		return s.offer(s.passwords[1:], now)
	case err != nil:
		return fmt.Errorf("rekey: %w", err)
	}
	s.confirmed = &r.Key
	return s.stream.SendRekey(StepConfirm, confirmation, &r.Key)
}

func (s *Session) finish(key crypto.Key, password []byte) {
	s.stream.SetReceiveKey(key)
	s.key, s.proof.Password = key, password
	s.passwords, s.responder, s.confirmed = nil, nil, nil
	s.rekeys++
}

// Binding returns a value that only the two ends of a session know, and that reveals nothing about its
// key. A man in the middle has a different session with each end, so whatever is bound to the value
// cannot be relayed.
func Binding(key crypto.Key, purpose string) []byte {
	b, _ := crypto.Derive(key, "overweave mesh "+purpose, 32) // fails only for long outputs
	return b
}
