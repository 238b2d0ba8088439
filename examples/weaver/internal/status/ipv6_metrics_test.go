package status

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam"
)

func TestIPv6Metrics(t *testing.T) {
	scrape := func(s *ipam.BlockStatus) string {
		w := httptest.NewRecorder()
		MetricsHandler(func(api.Query) api.Report { return api.Report{IPv6: s} }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		return w.Body.String()
	}
	require.NotContains(t, scrape(nil), "weaver_ipv6")
	text := scrape(&ipam.BlockStatus{Active: 3, Outdated: make([]ipam.Holding, 1)})
	require.Contains(t, text, `weaver_ipv6_addresses{state="current"} 2`)
	require.Contains(t, text, `weaver_ipv6_addresses{state="outdated"} 1`)
}
