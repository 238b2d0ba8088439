package pake

import (
	"cmp"
	"context"
	"crypto/mlkem"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/ratelimit"
)

// This file implements section 1 of docs/protocol/conn.md.

const (
	// greeting starts the stream in each direction. Its newline makes a server of a line-based protocol,
	// such as HTTP, reject it immediately instead of waiting for more.
	greeting = "overweave conn 1\n"

	// maxMessage is the size of the largest message, which is an answer for MaxPasswords passwords.
	maxMessage = mlkem.CiphertextSize768 + MaxPasswords*(shareSize+tagSize)
)

// A handshake holds the parameters of one end's key exchange.
type handshake struct {
	config  Config
	client  bool
	entropy entropy
	guesses *ratelimit.Guesses // nil in a client

	latest   func() *Config          // returns the Listener's current passwords; nil without a Listener
	password *atomic.Pointer[string] // receives the password that the peer has used
}

// run returns the session key. If ctx ends or the timeout expires, it interrupts the exchange by
// calling abort, which must close conn.
func (h handshake) run(ctx context.Context, conn net.Conn, abort func()) (crypto.Key, error) {
	if err := cmp.Or(h.config.validate(), context.Cause(ctx)); err != nil {
		return crypto.Key{}, err
	}

	if timeout := cmp.Or(h.config.HandshakeTimeout, defaultHandshakeTimeout); timeout > 0 {
		var cancel context.CancelFunc
		cause := fmt.Errorf("timed out after %v: %w", timeout, context.DeadlineExceeded)
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, cause)
		defer cancel()
	}
	stop := context.AfterFunc(ctx, abort)

	var result Result
	var err error
	if h.client {
		result, err = h.initiate(conn)
	} else {
		result, err = h.respond(ctx, conn)
	}

	// If conn was closed under the exchange, then the cause says more than the I/O error does. The
	// limiter's error already includes the cause.
	if !stop() && !errors.Is(err, context.Cause(ctx)) {
		err = context.Cause(ctx)
	}
	return result.Key, err
}

func (h handshake) initiate(conn net.Conn) (Result, error) {
	initiator, offer := start([]byte(h.config.Password), h.context(), h.entropy)
	if err := writeMessage(conn, greeting, offer); err != nil {
		return Result{}, err
	}

	answer, err := readMessage(conn, greeting)
	if err != nil {
		return Result{}, err
	}

	// After a wrong password the confirmation is empty, which lets the server report the same error.
	result, confirmation, err := initiator.Finish(answer)
	if err != nil && !errors.Is(err, ErrPassword) {
		return Result{}, err
	}
	if err := cmp.Or(err, writeMessage(conn, "", confirmation)); err != nil {
		return Result{}, err
	}

	h.password.Store(new(h.config.Password))
	return result, nil
}

func (h handshake) respond(ctx context.Context, conn net.Conn) (Result, error) {
	offer, err := readMessage(conn, greeting)
	if err != nil {
		return Result{}, err
	}

	// The answer tells the client whether its password is right, so the attempt must be counted before
	// the answer is sent. Counting it any earlier would let silent connections use up the limit.
	tcp, _ := conn.RemoteAddr().(*net.TCPAddr)
	succeeded, err := h.guesses.Begin(ctx, tcp.AddrPort().Addr().Unmap())
	if err != nil {
		return Result{}, err
	}

	// The passwords may have changed while the client was silent or was waiting for its turn.
	passwords := h.accepted()
	responder, answer, err := respond(passwords, h.context(), offer, h.entropy)
	if err != nil {
		return Result{}, err
	}
	if err := writeMessage(conn, greeting, answer); err != nil {
		return Result{}, err
	}

	confirmation, err := readMessage(conn, "")
	if err != nil {
		return Result{}, err
	}
	result, err := responder.Finish(confirmation)
	if err != nil {
		return Result{}, err
	}
	if err := h.admit(passwords[result.Index]); err != nil {
		return Result{}, err
	}

	succeeded()
	return result, nil
}

// accepted returns the passwords that the server accepts now.
func (h handshake) accepted() [][]byte {
	if h.latest != nil {
		return h.latest().accepted()
	}
	return h.config.accepted()
}

// admit records the password that the client has used, unless it was removed during the handshake.
func (h handshake) admit(password []byte) error {
	// The password is recorded before the check. Otherwise a program could remove the password and search
	// for its users between these two steps, and would miss this connection.
	h.password.Store(new(string(password)))

	isUsed := func(p []byte) bool { return subtle.ConstantTimeCompare(p, password) == 1 }
	if !slices.ContainsFunc(h.accepted(), isUsed) {
		h.password.Store(nil)
		return fmt.Errorf("%w: the client's password was removed during the handshake", ErrPassword)
	}
	return nil
}

// context returns the context of the key exchange.
func (h handshake) context() []byte { return []byte(greeting + h.config.Context) }

// writeMessage sends prefix, the length of message, and message.
func writeMessage(w io.Writer, prefix string, message []byte) error {
	b := binary.BigEndian.AppendUint16([]byte(prefix), uint16(len(message)))
	_, err := w.Write(append(b, message...))
	return err
}

// readMessage is the counterpart of writeMessage. It does not read beyond the end of the message.
func readMessage(r io.Reader, prefix string) ([]byte, error) {
	// Each piece is compared as it arrives, because a peer that speaks another protocol may send only a
	// few bytes and then wait for a response.
	head := make([]byte, len(prefix)+2)
	for have := 0; have < len(head); {
		n, err := io.ReadAtLeast(r, head[have:], 1)
		if err != nil {
			return nil, unexpectedEOF(err)
		}
		have += n

		if !strings.HasPrefix(prefix, string(head[:min(have, len(prefix))])) {
			return nil, fmt.Errorf("%w: the peer speaks another protocol, which starts with %q", ErrMalformed, head[:have])
		}
	}

	size := binary.BigEndian.Uint16(head[len(prefix):])
	if size > maxMessage {
		return nil, fmt.Errorf("%w: length of %d bytes", ErrMalformed, size)
	}
	message := make([]byte, size)
	if _, err := io.ReadFull(r, message); err != nil {
		return nil, unexpectedEOF(err)
	}
	return message, nil
}

// unexpectedEOF replaces io.EOF, which a caller of Read would take for an authenticated end.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("the peer closed the connection, and may speak another protocol: %w", io.ErrUnexpectedEOF)
	}
	return err
}
