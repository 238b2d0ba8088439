package pake

import (
	"crypto/hkdf"
	"crypto/mlkem"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"

	"github.com/gtank/ristretto255"

	"github.com/overweave/overweave/crypto"
)

// MaxPasswords is the number of passwords that a responder can accept at a time.
const MaxPasswords = 8

const (
	sidSize   = 16
	tagSize   = 32
	offerSize = sidSize + shareSize + mlkem.EncapsulationKeySize768
	label     = "overweave pake 1"
)

var (
	// ErrPassword means that the two ends have no password in common or have different contexts, or
	// that a message was modified in transit.
	ErrPassword = errors.New("pake: authentication failed")
	// ErrMalformed is wrapped by the error for a message with a wrong length or an invalid key, and
	// by the error for a peer of a [Conn] that speaks another protocol.
	ErrMalformed = errors.New("pake: malformed message")

	errFinished = errors.New("pake: exchange is finished or was not started")
)

// Result is the outcome of a successful exchange. It is the same at both ends.
type Result struct {
	Key   crypto.Key // the session key, which is new for every exchange
	Index int        // the position of the initiator's password among the responder's passwords
}

// entropy supplies the random values of an exchange. The test vectors replace it.
type entropy struct {
	read        func([]byte)
	encapsulate func(*mlkem.EncapsulationKey768) (shared, ciphertext []byte)
}

func systemEntropy() entropy {
	read := func(b []byte) { _, _ = rand.Read(b) } // never fails
	return entropy{read, (*mlkem.EncapsulationKey768).Encapsulate}
}

func (e entropy) bytes(n int) []byte {
	b := make([]byte, n)
	e.read(b)
	return b
}

func (e entropy) scalar() *ristretto255.Scalar {
	s, _ := ristretto255.NewScalar().SetUniformBytes(e.bytes(64)) // fails only for other lengths
	return s
}

// An Initiator is the end that starts an exchange. It is not safe for concurrent use.
type Initiator struct {
	ci, offer []byte
	y         *ristretto255.Scalar
	kem       *mlkem.DecapsulationKey768
}

// Start begins an exchange, and returns the offer to send to the responder.
func Start(password, context []byte) (i *Initiator, offer []byte) {
	return start(password, context, systemEntropy())
}

func start(password, context []byte, e entropy) (*Initiator, []byte) {
	sid := e.bytes(sidSize)
	i := &Initiator{ci: channelID(context), y: e.scalar()}
	i.kem, _ = mlkem.NewDecapsulationKey768(e.bytes(mlkem.SeedSize)) // fails only for other lengths
	i.offer = slices.Concat(sid, share(i.y, password, i.ci, sid), i.kem.EncapsulationKey().Bytes())
	return i, slices.Clone(i.offer)
}

// Finish checks the responder's answer, and returns the confirmation to send to the responder. It can
// be called only once, because every further call would give an attacker more guesses.
func (i *Initiator) Finish(answer []byte) (r Result, confirmation []byte, err error) {
	s := *i
	if *i = (Initiator{}); s.y == nil {
		return r, nil, errFinished
	}
	size := len(answer) - mlkem.CiphertextSize768
	n := size / (shareSize + tagSize)
	if n < 1 || n > MaxPasswords || size%(shareSize+tagSize) != 0 {
		return r, nil, fmt.Errorf("%w: answer of %d bytes", ErrMalformed, len(answer))
	}
	body, tags := answer[:len(answer)-n*tagSize], answer[len(answer)-n*tagSize:]
	t := transcript{ci: s.ci, offer: s.offer, body: body}
	shared, err := s.kem.Decapsulate(t.ciphertext())
	if err != nil {
		return r, nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	salt := t.hash()
	for index := range n {
		k, err := scalarMultVerify(s.y, t.responderShare(index))
		if err != nil {
			return r, nil, err
		}
		c := t.derive(index, k, shared, salt)
		if subtle.ConstantTimeCompare(c.responderTag, tags[index*tagSize:][:tagSize]) == 1 {
			return Result{c.key, index}, c.initiatorTag, nil
		}
	}
	return r, nil, ErrPassword
}

// A Responder is the end that answers an offer. It is not safe for concurrent use.
type Responder struct{ candidates []candidate }

// Respond returns the answer to an offer. It needs between 1 and [MaxPasswords] passwords, and its cost
// grows with their number. The initiator is not authenticated until [Responder.Finish] has succeeded.
func Respond(passwords [][]byte, context, offer []byte) (r *Responder, answer []byte, err error) {
	return respond(passwords, context, offer, systemEntropy())
}

func respond(passwords [][]byte, context, offer []byte, e entropy) (*Responder, []byte, error) {
	if len(passwords) < 1 || len(passwords) > MaxPasswords {
		return nil, nil, fmt.Errorf("pake: %d passwords, want 1 to %d", len(passwords), MaxPasswords)
	}
	if len(offer) != offerSize {
		return nil, nil, fmt.Errorf("%w: offer of %d bytes", ErrMalformed, len(offer))
	}
	t := transcript{ci: channelID(context), offer: offer}
	public, err := mlkem.NewEncapsulationKey768(t.encapsulationKey())
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	var shared []byte
	shared, t.body = e.encapsulate(public)
	secrets := make([][]byte, len(passwords))
	for i, password := range passwords {
		y := e.scalar()
		if secrets[i], err = scalarMultVerify(y, t.initiatorShare()); err != nil {
			return nil, nil, err
		}
		t.body = append(t.body, share(y, password, t.ci, t.sid())...)
	}
	r, answer, salt := &Responder{}, t.body, t.hash()
	for i, k := range secrets {
		c := t.derive(i, k, shared, salt)
		r.candidates, answer = append(r.candidates, c), append(answer, c.responderTag...)
	}
	return r, answer, nil
}

// Finish checks the initiator's confirmation. It can be called only once.
func (r *Responder) Finish(confirmation []byte) (Result, error) {
	candidates := r.candidates
	if r.candidates = nil; candidates == nil {
		return Result{}, errFinished
	}
	for i, c := range candidates {
		if subtle.ConstantTimeCompare(c.initiatorTag, confirmation) == 1 {
			return Result{c.key, i}, nil
		}
	}
	return Result{}, ErrPassword
}

func channelID(context []byte) []byte { return lvCat(nil, []byte(label), context) }

// A transcript holds the public values of an exchange. body is the answer without its tags.
type transcript struct{ ci, offer, body []byte }

func (t *transcript) sid() []byte              { return t.offer[:sidSize] }
func (t *transcript) initiatorShare() []byte   { return t.offer[sidSize:][:shareSize] }
func (t *transcript) encapsulationKey() []byte { return t.offer[sidSize+shareSize:] }
func (t *transcript) ciphertext() []byte       { return t.body[:mlkem.CiphertextSize768] }

func (t *transcript) responderShare(index int) []byte {
	return t.body[mlkem.CiphertextSize768+index*shareSize:][:shareSize]
}

func (t *transcript) hash() []byte {
	sum := sha256.Sum256(lvCat(nil, t.ci, t.offer, t.body))
	return sum[:]
}

// A candidate holds the keys that result from one of the responder's passwords.
type candidate struct {
	key                        crypto.Key
	responderTag, initiatorTag []byte
}

// derive combines the CPace secret k of one password with the ML-KEM secret. The salt is the hash of
// the transcript, which binds the ML-KEM messages and the other shares, so CPace needs no associated
// data.
func (t *transcript) derive(index int, k, shared, salt []byte) candidate {
	isk := intermediateKey(t.sid(), k, t.initiatorShare(), nil, t.responderShare(index), nil)
	out, _ := hkdf.Key(sha256.New, append(isk[:], shared...), salt, label, crypto.KeySize+2*tagSize) // fails only for long outputs
	return candidate{crypto.Key(out), out[crypto.KeySize:][:tagSize], slices.Clone(out[crypto.KeySize+tagSize:])}
}
