package weaveapi

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Requests that Weave Net ignores succeed for its clients, and fail with the cause for strict ones.
func TestIgnoredRequests(t *testing.T) {
	server := httptest.NewServer(newAPI(t))
	defer server.Close()
	lenient, strict := api.NewClient(server.Listener.Addr().String()), api.NewClient(server.Listener.Addr().String())
	strict.Strict = true
	for _, tt := range []struct{ method, path, cause string }{
		{"PUT", "/name/c/10.32.0.1", "fqdn is missing"},
		{"PUT", "/name/c/10.32.0.1?fqdn=a.example.com", "weave.local."},
		{"PUT", "/name/c/fd00::1?fqdn=a.weave.local", "fd00::1"},
		{"PUT", "/ip/c/10.32.0.1/24?noErrorOnUnknown=yes", `noErrorOnUnknown="yes" is treated as false`},
		{"DELETE", "/name/c?name=a.weave.local", "all matching names were removed"},
	} {
		_, err := lenient.WeaveNet(t.Context(), tt.method, tt.path)
		require.NoError(t, err, tt.path)
		_, err = strict.WeaveNet(t.Context(), tt.method, tt.path)
		require.ErrorContains(t, err, tt.cause, tt.path)
	}
	_, err := strict.WeaveNet(t.Context(), "GET", "/report?format="+url.QueryEscape("{{.Nothing}}"))
	require.ErrorContains(t, err, "can't evaluate field Nothing")
}

func TestMalformedRequestsChangeNothing(t *testing.T) {
	server := httptest.NewServer(newAPI(t))
	defer server.Close()
	client := api.NewClient(server.Listener.Addr().String())
	_, err := client.WeaveNet(t.Context(), http.MethodPut, "/name/c/10.32.0.1?fqdn=a.weave.local")
	require.NoError(t, err)
	for _, method := range []string{http.MethodPut, http.MethodDelete} {
		_, err = client.WeaveNet(t.Context(), method, "/name/c/10.32.0.1?fqdn=%zz")
		require.ErrorContains(t, err, "unable to parse form")
	}
	names, err := client.WeaveNet(t.Context(), http.MethodGet, "/status/dns")
	require.NoError(t, err)
	require.Contains(t, names, "10.32.0.1")

	_, err = client.TakeOver(t.Context(), ".") // must not become DELETE /peer
	require.ErrorContains(t, err, "invalid argument")
}
