package auth

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/crypto"
)

// stream records what a Session sends.
type stream struct {
	queue         [][]byte
	send, receive crypto.Key
}

func (s *stream) SendRekey(step byte, body []byte, next *crypto.Key) error {
	if s.queue = append(s.queue, append([]byte{step}, body...)); next != nil {
		s.send = *next
	}
	return nil
}

func (s *stream) SetReceiveKey(k crypto.Key) { s.receive = k }

var passwords = [][]byte{[]byte("new")}

func session(outbound bool, key byte) (*Session, *stream) {
	s := &stream{}
	return NewSession(s, outbound, Proof{Level: PAKE, Password: []byte("old")}, crypto.Key{key}), s
}

// TestRekeyIsBoundToTheSession checks that an exchange fails if it is passed between two sessions.
func TestRekeyIsBoundToTheSession(t *testing.T) {
	for key, want := range map[byte]string{1: "new", 2: "old"} {
		dialler, out := session(true, 1)
		acceptor, back := session(false, key)
		require.NoError(t, dialler.Begin(passwords, time.Time{}))
		for i := 0; i < len(out.queue); i++ {
			_, err := acceptor.Receive(out.queue[i], passwords, time.Time{})
			require.NoError(t, err)
			_, err = dialler.Receive(back.queue[i], passwords, time.Time{})
			require.NoError(t, err)
		}
		for _, s := range []*Session{dialler, acceptor} {
			proof, _ := s.Proof()
			require.Equal(t, want, string(proof.Password))
		}
		require.True(t, out.send == back.receive && back.send == out.receive)
		require.Equal(t, want == "new", out.send != crypto.Key{})
	}
}

func TestExchangesAreLimited(t *testing.T) {
	dialler, out := session(true, 1)
	acceptor, _ := session(false, 1)
	require.NoError(t, dialler.Begin(passwords, time.Time{}))
	for range exchangeBurst {
		_, err := acceptor.Receive(out.queue[0], passwords, time.Time{})
		require.NoError(t, err)
	}
	_, err := acceptor.Receive(out.queue[0], passwords, time.Time{})
	require.ErrorIs(t, err, errTooManyExchanges)
}

func FuzzReceive(f *testing.F) {
	dialler, out := session(true, 2)
	require.NoError(f, dialler.Begin(passwords, time.Time{}))
	f.Add(out.queue[0], []byte{StepConfirm, 0}, false)
	f.Add([]byte{StepRequest}, []byte{StepDone}, true)
	f.Add([]byte{StepRequest}, []byte{StepAnswer}, true)
	f.Fuzz(func(t *testing.T, first, second []byte, outbound bool) {
		s, _ := session(outbound, 1)
		for _, msg := range [][]byte{first, second} {
			rekeyed, _ := s.Receive(msg, passwords, time.Time{})
			require.False(t, rekeyed)
		}
	})
}
