package mesh

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// sendDelay is how long a scripted peer's writer lags behind its reader. The tests pass with any delay.
const sendDelay = 50 * time.Millisecond

// refuseOnce accepts one connection and runs a script on it. It then closes the connection as Weave
// Net does, with a reset that discards unsent data. It returns the dialler's end.
func refuseOnce(t *testing.T, script func(net.Conn)) net.Conn {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()

	dialled, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	accepted, err := listener.Accept()
	require.NoError(t, err)

	done := make(chan struct{})
	go func() {
		defer close(done)
		script(accepted)
		_ = accepted.(*net.TCPConn).SetLinger(0)
		_ = accepted.Close()
	}()

	t.Cleanup(func() {
		_ = dialled.Close()
		<-done
	})
	return dialled
}

// sendLate sends a piece of the handshake unless the dialler's piece, which has the given size and
// will be refused, arrives first. That is the worst order for a peer that writes while it reads.
func sendLate(c net.Conn, piece []byte, size int) {
	writer := time.AfterFunc(sendDelay, func() { _, _ = c.Write(piece) })
	defer writer.Stop()
	_, _ = io.ReadFull(c, make([]byte, size))
}

func exchangeHeaders(c net.Conn, header string) {
	_, _ = io.WriteString(c, header)
	_, _ = io.ReadFull(c, make([]byte, len(header)))
}

// TestRefusalByReset checks that the cause of a refusal does not depend on a race with the reset.
func TestRefusalByReset(t *testing.T) {
	const weaveNet, withPAKE = "weave\x01\x02", "weave\x02\x03"
	flagAndKey := append([]byte{1, 9}, make([]byte, 31)...)

	for name, tt := range map[string]struct {
		peer     func(net.Conn)
		password string
		least    Security
		want     string
	}{
		"no password here": {
			peer: func(c net.Conn) {
				exchangeHeaders(c, weaveNet)
				sendLate(c, flagAndKey, 1)
			},
			want: "password does not match: the other end has one, this one does not",
		},
		"no password there": {
			peer: func(c net.Conn) {
				exchangeHeaders(c, weaveNet)
				sendLate(c, []byte{0}, 1)
			},
			password: "a",
			want:     ErrNoPassword.Error(),
		},
		"wrong password": {
			peer: func(c net.Conn) {
				exchangeHeaders(c, weaveNet)
				_, _ = c.Write(flagAndKey)
				_, _ = io.ReadFull(c, make([]byte, len(flagAndKey)+1))
			},
			password: "a",
			least:    SecurityLegacy,
			want:     "password does not match",
		},
		"no PAKE there": {
			peer: func(c net.Conn) {
				exchangeHeaders(c, weaveNet)
				sendLate(c, flagAndKey, 1)
			},
			password: "a",
			want:     "the minimum security is pake",
		},
		"no password here, and the flag is lost": {
			peer: func(c net.Conn) {
				exchangeHeaders(c, withPAKE)
				_, _ = io.ReadFull(c, make([]byte, 1))
			},
			want: "password does not match: the other end has one, this one does not",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := CheckPassword(refuseOnce(t, tt.peer), []byte(tt.password), tt.least)
			require.ErrorContains(t, err, tt.want)
		})
	}
}
