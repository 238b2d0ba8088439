package stationtest_test

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

type byteCounter struct{ atomic.Int64 }

func (c *byteCounter) Write(b []byte) (int, error) {
	c.Add(int64(len(b)))
	return len(b), nil
}

// TestUplinkRate uploads through a host with an uplink rate, and times an echo on another connection.
func TestUplinkRate(t *testing.T) {
	const rate = 2_000_000
	for name, c := range map[string]struct {
		paced    string
		relayed  bool
		minShare float64 // of the rate, for the upload's payload
	}{
		"direct":      {"branch", false, 0.75},
		"envelopes":   {"branch", true, 0.65}, // a second set of headers
		"paced relay": {"relay", true, 0.55},  // the acknowledgements share its uplink
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := stationtest.NewNetwork(5 * time.Millisecond)
				if c.relayed {
					network.Cut("branch", "server")
				}
				nodes := map[string]*station.Node{}
				for _, host := range []string{"relay", "server", "branch"} {
					config := station.Config{Password: "secret"}
					if host != "relay" {
						config.Peers = []string{"relay"}
					}
					if host == c.paced {
						config.UplinkRate = rate
					}
					n, err := network.Join(t.Context(), host, config)
					require.NoError(t, err)
					t.Cleanup(func() { require.NoError(t, n.Close()) })
					nodes[host] = n
				}

				l, err := nodes["server"].Listen("tcp", ":7")
				require.NoError(t, err)
				connect := func() (client, server net.Conn) {
					client, err := nodes["branch"].Dial("tcp", "server:7")
					require.NoError(t, err)
					server, err = l.Accept()
					require.NoError(t, err)
					t.Cleanup(func() { _, _ = client.Close(), server.Close() })
					return client, server
				}
				echo, echoServer := connect()
				go func() { _, _ = io.Copy(echoServer, echoServer) }()
				time.Sleep(10 * time.Second)

				var received byteCounter
				upload, sink := connect()
				go func() { _, _ = io.Copy(&received, sink) }()
				go func() { _, _ = upload.Write(make([]byte, 10<<20)) }()
				time.Sleep(5 * time.Second)

				start, before := time.Now(), received.Load()
				slow := 0
				for range 50 {
					sent := time.Now()
					_, err := echo.Write([]byte{1})
					require.NoError(t, err)
					_, err = echo.Read(make([]byte, 1))
					require.NoError(t, err)
					if time.Since(sent) > 40*time.Millisecond {
						slow++
					}
					time.Sleep(100 * time.Millisecond)
				}

				share := float64(8*(received.Load()-before)) / time.Since(start).Seconds() / rate
				require.Greater(t, share, c.minShare)
				require.Less(t, share, 0.95)
				require.Zero(t, slow)
				require.NotZero(t, nodes[c.paced].Status().Switch.PortQueue.Dropped)
			})
		})
	}
}
