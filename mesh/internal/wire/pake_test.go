package wire

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/crypto/pake"
)

// bufferedConn is one end of a connection in memory whose writes do not wait for the reader.
type bufferedConn struct {
	in, out chan []byte
	rest    []byte
}

func (c *bufferedConn) Write(b []byte) (int, error) {
	c.out <- bytes.Clone(b)
	return len(b), nil
}

func (c *bufferedConn) Read(b []byte) (int, error) {
	if len(c.rest) == 0 {
		if c.rest = <-c.in; c.rest == nil {
			return 0, net.ErrClosed
		}
	}
	n := copy(b, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

func (*bufferedConn) SetDeadline(time.Time) error      { return nil }
func (*bufferedConn) SetReadDeadline(time.Time) error  { return nil }
func (*bufferedConn) SetWriteDeadline(time.Time) error { return nil }

func shake(dialler, acceptor Handshake) (dialErr, acceptErr error) {
	there, back, done := make(chan []byte, 8), make(chan []byte, 8), make(chan error)
	run := func(h Handshake, c *bufferedConn) error {
		defer close(c.out)
		_, err := h.Run(c, c)
		return err
	}
	dialler.Outbound = true
	go func() { done <- run(acceptor, &bufferedConn{in: there, out: back}) }()
	return run(dialler, &bufferedConn{in: back, out: there}), <-done
}

func withPAKE(seed byte) Handshake {
	return Handshake{
		Self: Features{Name: 1, UID: 1}, MinVersion: 1, Password: []byte("secret"),
		Identity: ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize)),
	}
}

func TestIdentityNeedsPrivateKey(t *testing.T) {
	wrong := withPAKE(1)
	copy(wrong.Identity[ed25519.SeedSize:], withPAKE(2).Identity[ed25519.SeedSize:]) // the public half
	_, err := shake(wrong, withPAKE(3))
	require.ErrorContains(t, err, "invalid identity signature")
	err, _ = shake(withPAKE(3), wrong)
	require.ErrorContains(t, err, "invalid identity signature")
}

// TestIdentityStatement pins the signed text, which is part of the wire format.
func TestIdentityStatement(t *testing.T) {
	got := identityStatement(crypto.Key{}, 0x0a0b0c0d0e0f, true)
	require.Equal(t, hex.EncodeToString([]byte("overweave identity dialler"))+"0a0b0c0d0e0f"+
		"d07e1f7b63a02c7aa606871ab42823a094306643e6ee0a1c42f245ae7aba72e7", hex.EncodeToString(got))
}

func FuzzPAKEHandshake(f *testing.F) {
	_, offer := pake.Start([]byte("other"), nil)
	_, answer, _ := pake.Respond([][]byte{[]byte("other")}, nil, offer)
	for _, msg := range [][]byte{offer, answer} {
		frame, _ := (&Writer{Version: 2}).Append([]byte("weave\x01\x03"), msg)
		f.Add(frame, len(msg) == len(answer))
	}
	f.Fuzz(func(t *testing.T, input []byte, outbound bool) {
		h := withPAKE(1)
		h.Outbound, h.RequirePAKE = outbound, true
		_, err := h.Run(&bufferedConn{out: make(chan []byte, 8)}, bytes.NewReader(input))
		require.Error(t, err)
	})
}

// BenchmarkHandshake measures both ends of a handshake together. Run it with -cpu 1, so that the time is
// the CPU time.
func BenchmarkHandshake(b *testing.B) {
	for _, bm := range []struct {
		name   string
		change func(*Handshake)
	}{
		{"none", func(h *Handshake) { h.Password = nil }},
		{"legacy", func(h *Handshake) { h.Identity = nil }},
		{"pake", func(*Handshake) {}},
		{"pake-two-passwords", func(h *Handshake) { h.Accepted = [][]byte{[]byte("other"), h.Password} }},
	} {
		b.Run(bm.name, func(b *testing.B) {
			dialler, acceptor := withPAKE(1), withPAKE(2)
			bm.change(&dialler)
			bm.change(&acceptor)
			b.ReportAllocs()
			for b.Loop() {
				if err1, err2 := shake(dialler, acceptor); err1 != nil || err2 != nil {
					b.Fatal(err1, err2)
				}
			}
		})
	}
}
