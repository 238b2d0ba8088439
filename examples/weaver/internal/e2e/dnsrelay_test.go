package e2e

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
)

// TestDNSRelay uses the relay as Podman's plugin does. The containers' servers do not exist, so only the relay can respond.
func TestDNSRelay(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	h.start("--expose", "--ipv6")
	waitFor(t, func() bool { return len(h.report().Bridge.Addresses) == 2 })
	for name, routed := range map[string]bool{"routed": true, "internal": false} {
		c := h.container(name)
		att := h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{name}, Resolver: true, FallbackRoute: routed})
		require.NoError(t, h.client().Call(t.Context(), http.MethodPost, "/podman/dns-relay", att.ID, new(struct{})))
		for _, server := range []string{"198.51.100.53:53", "[2001:db8::53]:53"} {
			for _, network := range []string{"udp", "tcp"} {
				conn, err := c.DialContext(t.Context(), network, server)
				require.NoError(t, err)
				query := new(dns.Msg).SetQuestion(name+".weave.local.", dns.TypeA)
				response, _, err := (&dns.Client{Timeout: waitAtMost}).ExchangeWithConn(query, &dns.Conn{Conn: conn})
				require.NoError(t, err, "%s asks %s over %s", name, server, network)
				require.Len(t, response.Answer, 1)
				require.NoError(t, conn.Close())
			}
		}
		require.NotEmpty(t, udpSockets(t, c))
		require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: att.ID}))
		waitFor(t, func() bool { return len(udpSockets(t, c)) == 0 }) // they would keep the namespace alive
	}
}

func udpSockets(t *testing.T, ns *lab.Namespace) []string {
	var table []byte
	require.NoError(t, ns.Do(func() (err error) { table, err = os.ReadFile("/proc/thread-self/net/udp"); return err }))
	return strings.Split(strings.TrimSpace(string(table)), "\n")[1:]
}
