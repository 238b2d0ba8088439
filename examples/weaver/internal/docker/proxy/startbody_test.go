package proxy

import (
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStartWithHostConfig(t *testing.T) {
	received := ""
	c := Config{Domain: "weave.local.", Resolver: func() netip.Addr { return netip.MustParseAddr("172.17.0.1") }}
	url := newProxy(t, c, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			_, _ = io.WriteString(w, `{"Config":{"Entrypoint":["/w/w"],"Domainname":"weave.local"},"Mounts":[{"Source":"/v/w","Destination":"/w"}]}`)
			return
		}
		body, _ := io.ReadAll(r.Body)
		received = string(body)
	})
	const dns = `"Dns":["172.17.0.1"],"DnsSearch":["."]`
	for _, tt := range []struct{ version, sent, want string }{
		{"1.23", `{"Binds":["/q:/r"]}`, `{"Binds":["/q:/r","/v/w:/w:ro"],` + dns + `}`},
		{"1.9", `{"HostConfig":{}}`, `{"HostConfig":{"Binds":["/v/w:/w:ro"],` + dns + `}}`},
		{"1.23", `{"NetworkMode":"container:x"}`, `{"Binds":["/v/w:/w:ro"],"NetworkMode":"container:x"}`},
		{"1.23", `{"NetworkMode":"host"}`, ``},
		{"1.23", `null`, `null`},
		{"1.23", `{}`, `{}`},
		{"1.24", `{"Binds":[]}`, `{"Binds":[]}`},
	} {
		received = ""
		answer, err := http.Post(url+"/v"+tt.version+"/containers/c/start", "application/json", strings.NewReader(tt.sent))
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.Equal(t, tt.want, received)
		require.Equal(t, tt.want == "", answer.StatusCode == http.StatusBadRequest)
	}
}

func TestInspectOnDocker29(t *testing.T) {
	bridge, other := map[string]any{"IPAddress": "172.17.0.2"}, map[string]any{"IPAddress": "172.18.0.2"}
	settings := map[string]any{"Networks": map[string]any{"bridge": bridge, "other": other}}
	setAddress(settings, netip.MustParsePrefix("10.32.0.1/12"), "02:00:00:00:00:01")
	require.Equal(t, "10.32.0.1", settings["IPAddress"])
	require.Equal(t, "10.32.0.1", bridge["IPAddress"])
	require.Equal(t, "172.18.0.2", other["IPAddress"])
}
