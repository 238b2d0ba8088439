package sleeve_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/overweave/overweave/sleeve/sleevetest"
)

// idleReader fails once its connection has delivered no data for 30 seconds.
type idleReader struct{ net.Conn }

func (r idleReader) Read(b []byte) (int, error) {
	if err := r.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
		return 0, err
	}
	return r.Conn.Read(b)
}

// TestConnectThroughProxy runs the stream through a proxy with an idle timeout for each direction.
func TestConnectThroughProxy(t *testing.T) {
	withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
		atA, fromA := net.Pipe()
		atB, fromB := net.Pipe()
		relay := func(to, from net.Conn) {
			_, _ = io.Copy(to, idleReader{from})
			_ = to.Close()
		}
		go relay(fromA, fromB)
		go relay(fromB, fromA)
		connectOver(t, a, b, atA, atB)
		requireCarries(t, a, b)
		time.Sleep(5 * time.Minute)
		requireCarries(t, a, b)
	})
}
