package e2e

import (
	"context"
	"net/http"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// askDNS sends one query from a namespace, and returns nil if there is no response.
func askDNS(ctx context.Context, from *lab.Namespace, server, name string, qtype uint16) *dns.Msg {
	conn, err := from.DialContext(ctx, "udp", server)
	if err != nil {
		return nil
	}
	defer conn.Close()
	response, _, _ := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name, qtype), &dns.Conn{Conn: conn})
	return response
}

func TestAddedNamesSurviveRestart(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	request := func(method, path string) {
		_, err := h.client().WeaveNet(t.Context(), method, path)
		require.NoError(t, err)
	}
	pid, kill := h.process()
	for id, netns := range map[string]string{"stays": h.container("c1").Path(), "reattached": h.container("c2").Path(), "exits": pid} {
		att := h.attach(api.AttachRequest{NetNS: netns, ID: id})
		request(http.MethodPut, "/name/"+id+"/"+att.Addresses[0].Addr().String()+"?fqdn="+id+".weave.local")
		if id == "reattached" {
			require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{NetNS: netns}))
			h.attach(api.AttachRequest{NetNS: netns, ID: id, Addresses: att.Addresses})
		}
	}
	for _, args := range [][]string{
		{"dns-add", "192.0.2.1", "--name", "*.apps.weave.local"},
		{"dns-add", "192.0.2.2", "--name", "removed"},
		{"dns-remove", "192.0.2.2", "--name", "REMOVED"},
	} {
		_, stderr, code := h.weaver(args...)
		require.Zero(t, code, stderr)
	}
	end(t, daemon, syscall.SIGKILL)
	before := len(h.devices())
	kill()
	waitFor(t, func() bool { return len(h.devices()) < before })

	end(t, h.start("--dns-domain", "mistyped.local."), syscall.SIGTERM)
	h.start()
	require.ElementsMatch(t, []string{"*.apps.weave.local. weave:extern", "stays.weave.local. stays"}, h.names())
}
