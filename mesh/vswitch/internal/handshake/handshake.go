// Package handshake implements the control stream of a session between two peers: the key exchange, and
// the framing of the messages that follow it. docs/protocol/sessions.md specifies the formats.
package handshake

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// The types of messages.
const (
	typeHello = iota + 1
	typeControl
	typeKernel
	typeTunnel
)

// The flags of a hello.
const (
	flagEncrypted = 1 << iota
	flagDirect
	flagKernel
	flagSparse
	flagBothKernels // always set, because release 0.9 otherwise withholds its kernel flag
)

const (
	keyLen     = 32
	addrLen    = 16 + 2
	maxMessage = 4096 // without the length and the type

	// writeTimeout is reached only if the peer has stopped reading, because messages are tiny compared
	// with the stream's buffer.
	writeTimeout = 5 * time.Second
)

var errMalformed = errors.New("malformed session message")

// A Hello is the first message in each direction.
type Hello struct {
	Overlays    []string // that support sessions, in order of preference
	Encrypted   bool     // the sender's mesh has a password
	AllowDirect bool
	Kernel      bool // the sender reaches the first relay through a kernel tunnel
	Sparse      bool // the sender's mesh is sparse

	// Tunnel is the sender's address for a kernel tunnel, with the port of its mesh. It may be zero.
	Tunnel netip.AddrPort
}

func (h Hello) encode(public []byte) []byte {
	flags := byte(flagBothKernels)
	for flag, set := range map[byte]bool{
		flagEncrypted: h.Encrypted, flagDirect: h.AllowDirect, flagKernel: h.Kernel, flagSparse: h.Sparse,
	} {
		if set {
			flags |= flag
		}
	}
	names := strings.Join(h.Overlays, " ")
	b := slices.Concat([]byte{flags}, public, binary.BigEndian.AppendUint16(nil, uint16(len(names))), []byte(names))
	if addr := h.Tunnel.Addr().As16(); h.Tunnel.IsValid() {
		b = binary.BigEndian.AppendUint16(append(b, addr[:]...), h.Tunnel.Port())
	}
	return b
}

// parseHello parses a hello. It ignores unknown flags, and bytes after the last field.
func parseHello(b []byte) (h Hello, public []byte, err error) {
	const fixed = 1 + keyLen + 2
	if len(b) < fixed {
		return h, nil, errMalformed
	}
	end := fixed + int(binary.BigEndian.Uint16(b[fixed-2:]))
	if len(b) < end {
		return h, nil, errMalformed
	}
	h = Hello{
		Sparse: b[0]&flagSparse != 0, Overlays: strings.Fields(string(b[fixed:end])),
		Encrypted: b[0]&flagEncrypted != 0, AllowDirect: b[0]&flagDirect != 0, Kernel: b[0]&flagKernel != 0,
	}
	if rest := b[end:]; len(rest) >= addrLen {
		h.Tunnel = netip.AddrPortFrom(netip.AddrFrom16([16]byte(rest)).Unmap(), binary.BigEndian.Uint16(rest[16:]))
	}
	return h, b[1 : 1+keyLen], nil
}

// Result is the outcome of a handshake. Apart from Remote, it is the same at both ends.
type Result struct {
	Remote  Hello
	Overlay string
	ID      uint64
	Key     *[keyLen]byte // nil if the mesh has no password
}

// A Stream is one end of a control stream. Its Send methods and Close are safe for concurrent use.
type Stream struct {
	conn    net.Conn
	writing sync.Mutex
}

// NewStream returns a Stream that owns conn.
func NewStream(conn net.Conn) *Stream { return &Stream{conn: conn} }

// Close closes the stream. It is idempotent.
func (s *Stream) Close() { _ = s.conn.Close() }

// Exchange performs the handshake. outbound is true at the end that has dialled. The key comes from an
// ephemeral X25519 exchange, which relies on the stream for authentication.
func (s *Stream) Exchange(own Hello, self, remote peer.Name, outbound bool) (r Result, err error) {
	private, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return r, err
	}
	sent := own.encode(private.PublicKey().Bytes())
	if outbound {
		if err := s.write(typeHello, sent); err != nil {
			return r, err
		}
	}
	kind, received, err := s.read()
	if err != nil {
		return r, err
	}
	var public []byte
	if r.Remote, public, err = parseHello(received); err != nil || kind != typeHello {
		return r, errMalformed
	}
	if !outbound { // only now, so that a stream that its dialler has abandoned gets no link
		if err := s.write(typeHello, sent); err != nil {
			return r, err
		}
	}
	if r.Remote.Encrypted != own.Encrypted {
		return r, errors.New("only one of the peers has a password")
	}
	first, second := own, r.Remote
	transcript := slices.Concat(self.AppendBytes(nil), remote.AppendBytes(nil), sent, received)
	if !outbound {
		first, second = second, first
		transcript = slices.Concat(remote.AppendBytes(nil), self.AppendBytes(nil), received, sent)
	}
	i := slices.IndexFunc(first.Overlays, func(name string) bool { return slices.Contains(second.Overlays, name) })
	if i < 0 {
		return r, fmt.Errorf("no overlay for sessions in common with the peer: %w", errors.ErrUnsupported)
	}
	r.Overlay = first.Overlays[i]
	material, err := derive(private, public, transcript)
	if err != nil {
		return r, fmt.Errorf("session key: %w", err)
	}
	if r.ID = binary.BigEndian.Uint64(material[keyLen:]); own.Encrypted {
		r.Key = (*[keyLen]byte)(material)
	}
	return r, nil
}

// derive returns the key, followed by the session's ID.
func derive(private *ecdh.PrivateKey, public, transcript []byte) ([]byte, error) {
	remote, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	shared, err := private.ECDH(remote)
	if err != nil {
		return nil, err
	}
	return hkdf.Key(sha256.New, shared, transcript, "overweave session", keyLen+8)
}

// SendControl sends a control message to the link at the other end.
func (s *Stream) SendControl(tag byte, payload []byte) error {
	return s.write(typeControl, append([]byte{tag}, payload...))
}

// SendTunnel sends a control message to the kernel tunnel at the other end.
func (s *Stream) SendTunnel(tag byte, payload []byte) error {
	return s.write(typeTunnel, append([]byte{tag}, payload...))
}

// SendKernel announces a change of [Hello.Kernel].
func (s *Stream) SendKernel(kernel bool) error {
	if kernel {
		return s.write(typeKernel, []byte{1})
	}
	return s.write(typeKernel, []byte{0})
}

// Serve passes received messages to the functions until the stream fails. It ignores unknown messages.
func (s *Stream) Serve(control, tunnel func(tag byte, payload []byte), kernel func(bool)) error {
	for {
		kind, body, err := s.read()
		switch {
		case err != nil:
			return err
		case len(body) == 0:
		case kind == typeControl:
			control(body[0], body[1:])
		case kind == typeTunnel:
			tunnel(body[0], body[1:])
		case kind == typeKernel:
			kernel(body[0] != 0)
		}
	}
}

// write sends a message. Later messages depend on it, so an error closes the stream.
func (s *Stream) write(kind byte, body []byte) (err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if len(body) > maxMessage {
		err = fmt.Errorf("session message of %d bytes, limit %d", len(body), maxMessage)
	} else if err = s.conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err == nil {
		_, err = s.conn.Write(slices.Concat(binary.BigEndian.AppendUint16(nil, uint16(len(body))), []byte{kind}, body))
	}
	if err != nil {
		s.Close()
	}
	return err
}

func (s *Stream) read() (kind byte, body []byte, err error) {
	var header [3]byte
	if _, err := io.ReadFull(s.conn, header[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint16(header[:])
	if size > maxMessage {
		return 0, nil, errMalformed
	}
	body = make([]byte, size)
	_, err = io.ReadFull(s.conn, body)
	return header[2], body, err
}
