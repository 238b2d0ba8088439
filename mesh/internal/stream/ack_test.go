package stream

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func exchange(t *testing.T, from, to net.Conn) {
	_, err := from.Write([]byte{1})
	require.NoError(t, err)
	_, err = io.ReadFull(to, make([]byte, 1))
	require.NoError(t, err)
}

// conversation returns the ends of a stream that has carried a request and its response.
func conversation(t *testing.T) (client, server *Conn) {
	m, l := connect(t, 0, 0)
	client, err := m.Dial(t.Context(), 2, "test")
	require.NoError(t, err)
	accepted, err := l.Accept()
	require.NoError(t, err)

	exchange(t, client, accepted)
	exchange(t, accepted, client)
	return client, accepted.(*Conn)
}

func TestResponsesCarryAcknowledgements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := conversation(t)
		var frames atomic.Int64
		server.mux.mu.Lock()
		send := server.mux.cfg.Send
		server.mux.cfg.Send = func(to peer.Name, frame []byte) {
			frames.Add(1)
			send(to, frame)
		}
		server.mux.mu.Unlock()

		for range 100 {
			exchange(t, client, server)
			exchange(t, server, client)
			time.Sleep(time.Microsecond) // no frame should arrive just as a timer fires
		}
		require.EqualValues(t, 100, frames.Load())

		require.NoError(t, server.mux.Flush(t.Context()))
		require.Zero(t, server.mux.Stats().Retransmitted, "a timer acknowledges the last response")
	})
}

// TestFlushSendsDelayedAcknowledgement lets a client leave right after it has read a response.
func TestFlushSendsDelayedAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := conversation(t)
		require.NoError(t, client.mux.Flush(t.Context()))
		client.mux.Close(net.ErrClosed)
		require.NoError(t, server.mux.Flush(t.Context()))
	})
}
