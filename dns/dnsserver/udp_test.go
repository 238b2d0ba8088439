package dnsserver

import (
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestQueuedQueries sends queries before the server runs, so that it reads them in batches. Each client
// must get its own response, from the address that it has asked.
func TestQueuedQueries(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux all of 127.0.0.0/8 is this host")
	}
	for listen, targets := range map[string][]string{"0.0.0.0:0": {"127.0.0.1", "127.1.2.3"}, "[::]:0": {"::1", "127.1.2.3", "127.0.0.1"}} {
		t.Run(listen, func(t *testing.T) {
			sockets, err := Listen(listen)
			if err != nil {
				labtest.Unavailable(t, fmt.Errorf("IPv6: %w", err))
			}
			t.Cleanup(func() { _ = sockets.Close() })
			names := []string{"one.weave.local.", "www.example.com.", "two.weave.local.", "alias.weave.local.", "one."}
			var conns []*dns.Conn
			for i := range 100 {
				conn, err := net.Dial("udp", netip.AddrPortFrom(netip.MustParseAddr(targets[i%len(targets)]), sockets.Addr().Port()).String())
				if err != nil {
					labtest.Unavailable(t, fmt.Errorf("IPv6: %w", err))
				}
				defer conn.Close()
				require.NoError(t, conn.SetDeadline(time.Now().Add(patience)))
				query := question(names[i%len(names)], dns.TypeA)
				query.Id, conns = uint16(i), append(conns, &dns.Conn{Conn: conn})
				require.NoError(t, conns[i].WriteMsg(query))
			}
			start(t, Config{Sockets: sockets, Upstreams: upstreams(newUpstream(t, "127.0.0.1:0", known).addr)})
			for i, conn := range conns {
				response, err := conn.ReadMsg()
				require.NoError(t, err)
				require.Equal(t, uint16(i), response.Id)
				require.Equal(t, names[i%len(names)], response.Answer[0].Header().Name)
			}
		})
	}
}
