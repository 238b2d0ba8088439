package settings

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	all = netip.MustParsePrefix("10.32.0.0/12")
	own = Shared{Range: all, DefaultSubnet: all, Domain: "weave.local", MTU: 1376}
)

func TestHarmlessAnnouncements(t *testing.T) {
	for name, text := range map[string]string{
		"a relay":         `{"mtu":9000}`,
		"a later release": `{"range":"10.32.0.0/12","subnet":"10.32.0.0/12","domain":"weave.local","mtu":1376,"new":1}`,
		"malformed":       `{"domain":"other","mtu":"large"}`,
		"too long":        `{"domain":"` + strings.Repeat("x", maxAnnouncement) + `"}`,
	} {
		require.Empty(t, own.differences([]byte(text)), name)
	}
}

// FuzzDifferences checks that both hosts see a difference, or that neither does.
func FuzzDifferences(f *testing.F) {
	f.Add([]byte(`{"range":"10.32.0.0/12","subnet":"10.33.0.0/16","ipv6":true,"domain":"other","mtu":1300}`))
	encoded, err := json.Marshal(own)
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, announcement []byte) {
		found := own.differences(announcement)
		var other Shared
		if len(announcement) <= maxAnnouncement && json.Unmarshal(announcement, &other) == nil && other.MTU > 0 {
			require.Len(t, other.differences(encoded), len(found))
		}
	})
}
