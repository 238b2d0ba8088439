package pake

import (
	"crypto/rand"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// acceptPipe passes a new pipe through l, which must wrap a fakeListener.
func acceptPipe(t *testing.T, l *Listener) (client net.Conn, server *Conn) {
	client, l.inner.(*fakeListener).next = pipePair(t)
	conn, err := l.Accept()
	require.NoError(t, err)
	return client, conn.(*Conn)
}

func connectWith(t *testing.T, l *Listener, password string, want error) (client, server *Conn) {
	t.Helper()
	raw, server := acceptPipe(t, l)
	client = Client(raw, Config{Password: password})

	clientErr, serverErr := shakeHands(client, server)
	require.ErrorIs(t, clientErr, want)
	require.ErrorIs(t, serverErr, want)
	require.Equal(t, want == nil, client.UsesPassword(password))
	require.Equal(t, want == nil, server.UsesPassword(password))
	return client, server
}

func TestSetPasswords(t *testing.T) {
	l := NewListener(new(fakeListener), Config{Password: "old"})
	connectWith(t, l, "new", ErrPassword)

	list := []string{"new", "old"}
	require.NoError(t, l.SetPasswords(list...))
	clear(list) // the listener has a copy
	connectWith(t, l, "new", nil)
	client, server := connectWith(t, l, "old", nil)

	// Another password takes the position of the old password.
	require.NoError(t, l.SetPasswords("new", "newer"))
	connectWith(t, l, "old", ErrPassword)
	require.True(t, server.UsesPassword("old"))
	for _, other := range []string{"new", "newer", ""} {
		require.False(t, server.UsesPassword(other), other)
	}

	go writeErr(client, []byte{1})
	require.NoError(t, readErr(server), "an established connection stays open")
}

func TestSetPasswordsRefusesInvalidPasswords(t *testing.T) {
	l := NewListener(new(fakeListener), testConfig)
	for want, list := range map[string][]string{
		"no password":    nil,
		"empty password": {"a", ""},
		"9 passwords":    strings.Fields("1 2 3 4 5 6 7 8 9"),
		"placeholder":    {"a", "${PASSWORD}"},
	} {
		require.ErrorContains(t, l.SetPasswords(list...), want)
	}

	connectWith(t, l, testConfig.Password, nil)
	connectWith(t, l, "a", ErrPassword)
}

func TestSetPasswordsBeforeTheOffer(t *testing.T) {
	for password, want := range map[string]error{"old": ErrPassword, "new": nil} {
		synctest.Test(t, func(t *testing.T) {
			l := NewListener(new(fakeListener), Config{Password: "old"})
			raw, server := acceptPipe(t, l)
			server.startHandshake()
			synctest.Wait()
			require.NoError(t, l.SetPasswords("new"))

			clientErr, serverErr := shakeHands(Client(raw, Config{Password: password}), server)
			require.ErrorIs(t, clientErr, want)
			require.ErrorIs(t, serverErr, want)
		})
	}
}

// A hookedWriter calls a function before each Write.
type hookedWriter struct {
	net.Conn
	before func(p []byte)
}

func (w hookedWriter) Write(p []byte) (int, error) {
	w.before(p)
	return w.Conn.Write(p)
}

func TestSetPasswordsBeforeTheConfirmation(t *testing.T) {
	for password, want := range map[string]error{"removed": ErrPassword, "kept": nil} {
		l := NewListener(new(fakeListener), Config{Password: "removed", Passwords: []string{"kept"}})
		raw, server := acceptPipe(t, l)
		change := func(p []byte) {
			if !strings.HasPrefix(string(p), greeting) {
				_ = l.SetPasswords("kept", "added") // a failure shows in the server's result
			}
		}
		client := Client(hookedWriter{raw, change}, Config{Password: password})

		clientErr, serverErr := shakeHands(client, server)
		require.NoError(t, clientErr)
		require.ErrorIs(t, serverErr, want)
		require.Equal(t, want == nil, server.UsesPassword(password))
		require.False(t, server.UsesPassword("added"))
		if want != nil {
			require.ErrorIs(t, readErr(client), io.ErrUnexpectedEOF)
		}
	}
}

func TestSetPasswordsKeepsTheLimitOnGuesses(t *testing.T) {
	inner := new(fakeListener)
	l := NewListener(inner, testConfig)
	requireLimitedGuesses(t, func(conn net.Conn) *Conn {
		require.NoError(t, l.SetPasswords(rand.Text(), testConfig.Password))
		inner.next = conn
		server, err := l.Accept()
		require.NoError(t, err)
		return server.(*Conn)
	})
}
