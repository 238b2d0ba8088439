package dhcp

import (
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"
)

func TestResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stored Transactions
		var writes int
		start := func() (*Server, net.Conn) {
			guest, port := net.Pipe()
			s := NewServer(func(string) (Lease, bool) { return manyRoutes(), true }, slog.New(slog.DiscardHandler))
			s.listen = func(int) (io.ReadWriteCloser, error) { return port, nil }
			s.Resume(stored, func(current Transactions) error {
				stored = current
				writes++
				return nil
			})
			require.NoError(t, s.Serve("vm", 1))
			return s, guest
		}
		receive := func(guest net.Conn) []byte {
			require.NoError(t, guest.SetReadDeadline(time.Now().Add(time.Minute)))
			frame := make([]byte, maxFrame)
			n, _ := guest.Read(frame)
			return frame[:n]
		}
		renew := func(guest net.Conn, id uint32) []byte {
			frame := requestFrame(t, msgRequest, layers.DHCPv4{ClientIP: own, Options: with(optMaxSize, be16(1000)).Options})
			binary.BigEndian.PutUint32(serverPayload(frame)[xidAt:], id)
			_, err := guest.Write(frame)
			require.NoError(t, err)
			return receive(guest)
		}

		s, guest := start()
		require.Empty(t, receive(guest))
		var ack []byte
		for id := range uint32(100) {
			ack = renew(guest, id)
			synctest.Wait()
		}
		require.NotEmpty(t, ack)
		require.Equal(t, 1, writes, "the first transaction is stored at once, and the others wait")
		s.Close()

		s, guest = start()
		require.Equal(t, ack, receive(guest))
		renew(guest, 99)
		require.Empty(t, receive(guest))
		require.Equal(t, 2, writes, "a renewal with the same ID writes nothing")
		s.Stop("vm")
		s.Close()
		require.Empty(t, stored)
	})
}
