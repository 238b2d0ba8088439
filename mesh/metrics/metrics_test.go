package metrics_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/metrics"
	"github.com/overweave/overweave/mesh/peer"
)

func TestRead(t *testing.T) {
	type link struct {
		Name  string `metric:"label=link"`
		Drops map[string]uint64
	}
	status := struct {
		FreeIPs  uint64 `metric:"gauge"`
		Version  uint64 `metric:"-"`
		UID      peer.UID
		RTTLimit time.Duration
		Since    time.Time
		Err      error
		Absent   *link
		Kernel   *struct{ Up bool }
		Links    []link
		private  int
	}{
		FreeIPs: 1 << 40, RTTLimit: 1500 * time.Millisecond, Since: time.Now(), Kernel: &struct{ Up bool }{true}, private: 1,
		Links: []link{{"a\"\n\\\xff", map[string]uint64{"short": 2, "bad": 1}}, {"b", nil}, {"b", map[string]uint64{"duplicate": 1}}},
	}
	var text strings.Builder
	require.NoError(t, metrics.WriteText(&text, metrics.Read("my-app", status)))
	require.Equal(t, `# TYPE my_app_free_ips gauge
my_app_free_ips 1099511627776
# TYPE my_app_kernel_up gauge
my_app_kernel_up 1
# TYPE my_app_links_drops_total counter
my_app_links_drops_total{key="bad",link="a\"\n\\`+"\uFFFD"+`"} 1
my_app_links_drops_total{key="short",link="a\"\n\\`+"\uFFFD"+`"} 2
# TYPE my_app_links_len gauge
my_app_links_len 3
# TYPE my_app_rtt_limit_seconds gauge
my_app_rtt_limit_seconds 1.5
`, text.String())
	require.Empty(t, metrics.Read("x", nil))
}

func TestInterfacesAreSkipped(t *testing.T) {
	require.Empty(t, metrics.Read("x", map[string]any{"int": 1, "bool": true, "nil": nil}))
}
