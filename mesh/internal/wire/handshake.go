// Package wire implements the formats of the mesh protocol: the handshake, framing and encryption,
// gossip messages, and both encodings of topology updates.
//
// All input is untrusted, and every decoder limits its allocations. Section numbers refer to
// docs/protocol/weavenet-mesh.md.
package wire

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/reason"
)

const (
	protocolName = "weave"
	// MaxVersion is the highest supported protocol version.
	MaxVersion = 2
	// HeaderTimeout limits the exchange of protocol headers.
	HeaderTimeout = 10 * time.Second
	// HandshakeTimeout limits the rest of the handshake.
	HandshakeTimeout = 60 * time.Second
	// maxFirstMessage limits the memory that an unauthenticated peer of version 1 can claim. The message
	// is usually a topology update.
	maxFirstMessage = 1 << 20
)

// ErrNoPassword is the case of reason.ErrPassword in which trying another password is useless.
var ErrNoPassword = fmt.Errorf("%w: the other end has none", reason.ErrPassword)

// errNoPasswordHere is the opposite of ErrNoPassword.
var errNoPasswordHere = fmt.Errorf("%w: the other end has one, this one does not", reason.ErrPassword)

// A Handshake configures one end of the handshake (section 2). Both ends agree on a version, derive a
// key if there is a password, and exchange features.
//
// With a password, a handshake succeeds only after the other end has proved that it knows the password.
// The acceptor sends nothing encrypted before it has decrypted a message of the initiator, so an attacker
// who dials gets only one guess per connection (section 11.4). This cannot deadlock, because the
// initiator never waits for anything encrypted before it sends.
type Handshake struct {
	Self       Features
	MinVersion int // lowest acceptable version
	MaxVersion int // highest version to offer; 0 means the constant MaxVersion
	Outbound   bool

	Password         []byte             // empty for an unencrypted connection
	Accepted         [][]byte           // replaces Password at the acceptor; may be nil
	Identity         ed25519.PrivateKey // if it is set together with Password, the PAKE is offered
	RequirePAKE      bool
	AllowUnencrypted bool // accept a peer without a password despite Password

	keys *crypto.KeyPair // nil: a new pair is generated
}

// deadlineWriter is the part of a connection that the handshake needs.
type deadlineWriter interface {
	io.Writer
	SetDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
}

// Session is the result of a handshake.
type Session struct {
	Version int
	Remote  Features
	ConnUID uint64
	Key     *crypto.Key // nil without password
	Proof   *auth.Proof // nil without password
	In      *Reader
	Out     *Writer

	gcm        bool // AES-GCM has replaced secretbox
	remotePAKE bool // the remote header offers the PAKE, so the remote end has a password
}

// Run performs the handshake, writing to c and reading from r. After an error, the caller must
// close the connection.
func (h *Handshake) Run(c deadlineWriter, r io.Reader) (*Session, error) {
	s := &Session{In: NewReader(r), Out: &Writer{}}
	if err := c.SetDeadline(time.Now().Add(HeaderTimeout)); err != nil {
		return nil, err
	}
	headers, err := h.header(c, s)
	if err != nil {
		return nil, err
	}
	if err := c.SetDeadline(time.Now().Add(HandshakeTimeout)); err != nil {
		return nil, err
	}
	var m map[string]string
	switch {
	case headers != nil:
		m, err = h.version3(c, s, headers)
	case s.Version == 1:
		m, err = h.version1(c, s)
	default:
		m, err = h.version2(c, s)
	}
	if err != nil {
		return nil, err
	}
	if s.Remote, err = parseFeatures(m, s.Version); err != nil {
		return nil, err
	}
	if err := h.verify(s); err != nil {
		return nil, err
	}
	if s.gcm = s.Key != nil && h.Self.GCM && s.Remote.GCM; s.gcm {
		s.encrypt(*s.Key, h.Outbound)
	}
	s.ConnUID = h.Self.ConnID ^ s.Remote.ConnID
	s.In.limit = MaxFrame
	return s, c.SetWriteDeadline(time.Time{})
}

func (h *Handshake) versions() (low, high byte) {
	switch {
	case h.RequirePAKE:
		// Version 2 never completes, but its encryption flag tells Weave Net from a peer without a password.
		return MaxVersion, versionPAKE
	case h.offersPAKE():
		return byte(h.MinVersion), versionPAKE
	case h.MaxVersion == 0:
		return byte(h.MinVersion), MaxVersion
	}
	return byte(h.MinVersion), byte(h.MaxVersion)
}

// header exchanges headers, and selects the version. If it selects the PAKE, it returns the dialler's
// header followed by the acceptor's header.
func (h *Handshake) header(c deadlineWriter, s *Session) (headers []byte, err error) {
	low, high := h.versions()
	ours := append([]byte(protocolName), low, high)

	if _, err := c.Write(ours); err != nil {
		return nil, err
	}
	var theirs [len(protocolName) + 2]byte
	if _, err := io.ReadFull(s.In.r, theirs[:]); err != nil {
		return nil, noHeader(err)
	}
	if !bytes.HasPrefix(theirs[:], []byte(protocolName)) {
		return nil, fmt.Errorf("%w: unknown header", reason.ErrIncompatible)
	}
	theirLow, theirHigh := theirs[len(theirs)-2], theirs[len(theirs)-1]
	s.remotePAKE = theirHigh >= versionPAKE
	version := min(high, theirHigh)
	switch {
	case version < MaxVersion && h.RequirePAKE:
		return nil, reason.ErrNoPAKE
	case theirLow == versionPAKE && len(h.Password) == 0 && h.MaxVersion == 0:
		return nil, errNoPasswordHere
	case version < max(low, theirLow):
		return nil, fmt.Errorf("%w: versions %d to %d here, %d to %d at the other end", reason.ErrIncompatible, low, high, theirLow, theirHigh)
	}
	s.Version = int(min(version, MaxVersion))
	s.In.Version, s.Out.Version = s.Version, s.Version
	switch {
	case version != versionPAKE || !h.offersPAKE():
		return nil, nil
	case h.Outbound:
		return slices.Concat(ours, theirs[:]), nil
	}
	return slices.Concat(theirs[:], ours), nil
}

// noHeader explains an error from reading the header. The remote end may be starting or stopping, or
// may limit the rate of connections.
func noHeader(err error) error { return fmt.Errorf("no header: %w", unexpected(err)) }

func (h *Handshake) keyPair() (crypto.KeyPair, error) {
	if h.keys != nil {
		return *h.keys, nil
	}
	return crypto.GenerateKeyPair()
}

// version2 exchanges flags, keys and sealed features.
func (h *Handshake) version2(c deadlineWriter, s *Session) (map[string]string, error) {
	encrypt := len(h.Password) > 0
	if h.awaitsFlag(s) {
		flag, err := s.In.r.Peek(1)
		if err != nil {
			return nil, unexpected(err)
		}
		if flag[0] == 0 && h.adaptsFlag() {
			encrypt = false
		}
	}

	// The flag is sent even if it differs from the remote flag, so that both ends learn the cause.
	if !encrypt {
		return h.clear2(c, s)
	}

	pair, err := h.keyPair()
	if err != nil {
		return nil, err
	}
	public := pair.Public()
	if _, err := c.Write(append([]byte{1}, public[:]...)); err != nil {
		return nil, err
	}
	if err := readFlag(s.In.r, 1); err != nil {
		return nil, err
	}
	var remote [crypto.KeySize]byte
	if _, err := io.ReadFull(s.In.r, remote[:]); err != nil {
		return nil, unexpected(err)
	}

	// Nothing has depended on the password so far, but the next message would allow offline guessing.
	if h.RequirePAKE {
		return nil, reason.ErrNoPAKE
	}

	if !h.Outbound { // wait until the initiator is authenticated
		b, err := h.acceptFirst(s, pair, remote[:])
		if err != nil {
			return nil, blamePassword(err)
		}
		m, err := decodeFeatures(b)
		if err != nil {
			return nil, err
		}
		return m, h.sendFeatures(c, s)
	}
	if err := h.secure(s, pair, remote[:], h.Password); err != nil {
		return nil, err
	}
	if err := h.sendFeatures(c, s); err != nil {
		return nil, err
	}
	m, err := s.In.Features()
	return m, blamePassword(err)
}

// adaptsFlag reports whether this end sends whichever encryption flag it receives. Two such ends
// never wait for each other, because they select the PAKE.
func (h *Handshake) adaptsFlag() bool { return h.AllowUnencrypted && h.offersPAKE() }

// awaitsFlag reports whether this end receives the remote encryption flag before it sends its own.
//
// Weave Net writes while it reads, and resets the connection on seeing the wrong flag. Its own flag
// may be unsent at that moment, and the reset alone does not tell the cause. Waiting costs a dialler
// no round trip, because an acceptor that does not offer the PAKE sends its flag as soon as it has
// the dialler's header.
func (h *Handshake) awaitsFlag(s *Session) bool {
	return h.adaptsFlag() || (h.Outbound && !s.remotePAKE)
}

// acceptFirst reads the initiator's first encrypted message, and keeps the key of the password that
// decrypts it.
func (h *Handshake) acceptFirst(s *Session, pair crypto.KeyPair, remote []byte) ([]byte, error) {
	var sealed []byte
	for i, password := range h.accepted() {
		err := h.secure(s, pair, remote, password)
		if err == nil && i == 0 {
			sealed, err = s.In.frame()
		}
		if err != nil {
			return nil, err
		}
		if b, err := s.In.opener.Open(nil, sealed); err == nil {
			return b, nil
		}
	}
	return nil, crypto.ErrOpen
}

// clear2 is version2 for an unencrypted connection.
func (h *Handshake) clear2(c deadlineWriter, s *Session) (map[string]string, error) {
	frame, err := s.Out.Append([]byte{0}, encodeFeatures(h.Self.encode(s.Version)))
	if err != nil {
		return nil, err
	}
	if _, err := c.Write(frame); err != nil {
		return nil, err
	}

	// A reset can overtake the flag of the remote end, but its header has already shown a password.
	err = readFlag(s.In.r, 0)
	if s.remotePAKE && reason.ClosedByRemote(err) {
		return nil, fmt.Errorf("%w: %w", errNoPasswordHere, err)
	}
	if err != nil {
		return nil, err
	}
	return s.In.Features()
}

func readFlag(r io.ByteReader, want byte) error {
	got, err := r.ReadByte()
	switch {
	case err != nil:
		return unexpected(err)
	case got == want:
		return nil
	case got > 1:
		return fmt.Errorf("%w: encryption flag %d", reason.ErrIncompatible, got)
	case want == 1:
		return ErrNoPassword
	default:
		return errNoPasswordHere
	}
}

func (h *Handshake) sendFeatures(c deadlineWriter, s *Session) error {
	m := h.Self.encode(s.Version)
	if h.offersPAKE() {
		m[keyOffered] = "1"
	}
	return s.send(c, encodeFeatures(m))
}

// blamePassword explains an error from reading the first encrypted message. If decryption fails, or the remote
// peer hangs up at this point, the passwords differ.
func blamePassword(err error) error {
	switch {
	case errors.Is(err, crypto.ErrOpen):
		return fmt.Errorf("%w: %w", reason.ErrPassword, err)
	case reason.ClosedByRemote(err):
		return fmt.Errorf("%w: the other end closed on seeing ours: %w", reason.ErrPassword, err)
	}
	return err
}

// secure derives the key of the legacy handshake, and starts encryption.
func (h *Handshake) secure(s *Session, pair crypto.KeyPair, remote, password []byte) error {
	key, err := pair.Session(remote, password)
	if err != nil {
		return err
	}
	s.Proof = &auth.Proof{Level: auth.Legacy, Password: password}
	s.encrypt(key, h.Outbound)
	return nil
}

func (s *Session) encrypt(key crypto.Key, outbound bool) {
	s.Key = &key
	s.In.opener = s.newOpener(key, !outbound)
	s.Out.sealer = s.newSealer(key, outbound)
}

// version1 exchanges unencrypted features, which include the public key.
func (h *Handshake) version1(c deadlineWriter, s *Session) (map[string]string, error) {
	ours := h.Self.encode(1)
	var pair crypto.KeyPair
	if len(h.Password) > 0 {
		var err error
		if pair, err = h.keyPair(); err != nil {
			return nil, err
		}
		public := pair.Public()
		ours[keyPublicKey] = hex.EncodeToString(public[:])
	}
	if _, err := c.Write(encodeFeatures(ours)); err != nil {
		return nil, err
	}
	m, err := s.In.Features()
	if err != nil {
		return nil, err
	}
	remote, err := publicKeyOf(m)
	switch {
	case err != nil:
		return nil, err
	case remote == nil && len(h.Password) > 0:
		return nil, ErrNoPassword
	case remote != nil && len(h.Password) == 0:
		return nil, errNoPasswordHere
	case remote != nil:
		err = h.prove1(c, s, pair, remote)
	}
	return m, err
}

// prove1 exchanges the first encrypted messages of version 1, whose features prove nothing. Weave Net
// starts with an ordinary message, so the message is kept for the next read.
func (h *Handshake) prove1(c deadlineWriter, s *Session, pair crypto.KeyPair, remote []byte) (err error) {
	ours := []byte{TagHeartbeat}
	if h.offersPAKE() {
		ours[0] = TagOffered
	}
	var theirs []byte
	s.In.limit = maxFirstMessage
	if h.Outbound {
		if err := h.secure(s, pair, remote, h.Password); err != nil {
			return err
		}
		theirs, err = s.roundTrip(c, ours)
	} else if theirs, err = h.acceptFirst(s, pair, remote); err == nil {
		err = s.send(c, ours)
	}
	switch {
	case err != nil:
		return blamePassword(err)
	case !bytes.Equal(theirs, []byte{TagOffered}):
		s.In.unread = theirs
	case h.offersPAKE():
		return ErrDowngrade
	}
	return nil
}
