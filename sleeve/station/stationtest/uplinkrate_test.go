package stationtest_test

import (
	"io"
	"net"
	"slices"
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

// timeEchoes returns the round trips of a number of echoes, in ascending order.
func timeEchoes(t *testing.T, conn net.Conn, count int) []time.Duration {
	var trips []time.Duration
	for range count {
		sent := time.Now()
		_, err := conn.Write([]byte{1})
		require.NoError(t, err)
		_, err = conn.Read(make([]byte, 1))
		require.NoError(t, err)

		trips = append(trips, time.Since(sent))
		time.Sleep(100 * time.Millisecond)
	}

	slices.Sort(trips)
	return trips
}

// withOwnQueue returns the connection with the fastest echoes. Flows get their queues from a hash with a secret seed,
// so one connection in 255 shares the upload's queue at a relay.
func withOwnQueue(t *testing.T, conns []net.Conn) net.Conn {
	const count = 11
	var medians []time.Duration
	for _, conn := range conns {
		medians = append(medians, timeEchoes(t, conn, count)[count/2])
	}

	return conns[slices.Index(medians, slices.Min(medians))]
}

// TestUplinkRate uploads through a host with an uplink rate, and times an echo on another connection.
func TestUplinkRate(t *testing.T) {
	const (
		rate      = 2_000_000
		maxTrip   = 40 * time.Millisecond // in the upload's queue at a relay, most echoes take longer
		probeTime = 1514 * 8 * time.Second / rate
	)
	for name, c := range map[string]struct {
		paced    string
		relayed  bool
		minShare float64 // of the rate, for the upload's payload
		// probes is the time by which the rare echo that meets the probes for the path MTU may exceed maxTrip.
		// On a relayed path, the uplink carries the probes of a link and those of the session.
		probes time.Duration
	}{
		"direct":      {"branch", false, 0.75, 0},
		"envelopes":   {"branch", true, 0.65, 2 * probeTime}, // a second set of headers
		"paced relay": {"relay", true, 0.55, 2 * probeTime},  // the acknowledgements share its uplink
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

				var echoes []net.Conn
				for range 3 {
					client, server := connect()
					go func() { _, _ = io.Copy(server, server) }()
					echoes = append(echoes, client)
				}
				time.Sleep(10 * time.Second)

				var received byteCounter
				upload, sink := connect()
				go func() { _, _ = io.Copy(&received, sink) }()
				go func() { _, _ = upload.Write(make([]byte, 10<<20)) }()
				time.Sleep(2 * time.Second)
				echo := withOwnQueue(t, echoes)

				start, before := time.Now(), received.Load()
				trips := timeEchoes(t, echo, 50)

				share := float64(8*(received.Load()-before)) / time.Since(start).Seconds() / rate
				require.Greater(t, share, c.minShare)
				require.Less(t, share, 0.95)
				require.LessOrEqual(t, trips[len(trips)*9/10], maxTrip)
				require.LessOrEqual(t, slices.Max(trips), maxTrip+c.probes)
				require.NotZero(t, nodes[c.paced].Status().Switch.PortQueue.Dropped)
			})
		})
	}
}
