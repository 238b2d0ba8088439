package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh"
)

func TestWorkloadTable(t *testing.T) {
	addresses := []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}
	report := api.Report{
		Router: mesh.Status{Name: 1},
		Attachments: []api.Attachment{
			{ID: "a\x1b[2J", Port: "port", Addresses: addresses, Names: []string{"x\ny"}, Network: "n\u202e", Health: "\a", AllowTo: "\t"},
			{ID: "cni:pods/1/eth0", Port: "port", Addresses: addresses, Pod: &api.Pod{Namespace: "shop", Name: "db"}, Health: api.Unhealthy},
			{ID: "new"},
			{ID: "vm", Port: "port", Addresses: addresses, Incoming: true},
		},
	}
	interfaces := []weave.Interface{{Container: "stranger", MAC: "02:00:00:00:00:01"}, {Container: "tap0"}}
	links := []device.Link{{Name: "port"}, {Name: "tap0", Kind: "tuntap", Alias: "overweave weave tap0 02:00:00:00:00:02"}}

	rows := newWorkloadView(report, links).rows(interfaces, nil)
	require.Equal(t, `CONTAINER  NAMES  NETWORK  PHASE                ADDRESSES     MAC                RULES
a\x1b[2J   x\ny   n\u202e  running (\x07)       10.32.0.2/12  -                  allow-to=\t
new        -      default  pending              -             -                  -
shop/db    -      default  running (unhealthy)  10.32.0.2/12  -                  -
stranger   -      -        running              -             02:00:00:00:00:01  -
tap0       -      -        closed               -             -                  -
vm         -      default  incoming             10.32.0.2/12  -                  -
`, workloadTable(rows, false))
}

func TestNameContainers(t *testing.T) {
	known := strings.Repeat("a", 64)
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/containers/"+known+"/json") {
			http.NotFound(w, r)
			return
		}
		fmt.Fprintf(w, `{"Id": %q, "Name": "/cart", "State": {}, "Config": {}}`, known)
	}))
	defer engine.Close()
	t.Setenv("DOCKER_HOST", "tcp://"+engine.Listener.Addr().String())

	rows := []workloadRow{{container: known}, {container: strings.Repeat("b", 64)}, {container: "web"}}
	nameContainers(t.Context(), rows)
	require.Equal(t, []workloadRow{{container: "cart"}, {container: "bbbbbbbbbbbb"}, {container: "web"}}, rows)
}
