package exemption

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	s, err := DockerOptions.Parse(map[string]string{
		RouterKey: "true", AllowAddressKey: "10.40.0.9 fd00::/120;10.40.0.8/31,10.40.0.9",
		"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.forwarding=1",
	})
	require.NoError(t, err)
	require.Equal(t, "{true [10.40.0.8/31 10.40.0.9/32 fd00::/120]}", fmt.Sprint(s))

	for option, says := range map[[2]string]string{
		{RouterKey, ""}:                   `option overweave.router: invalid value ""`,
		{AllowAddressKey, "web"}:          `option overweave.allow-address: invalid IP address or subnet "web"`,
		{AllowAddressKey, "10.40.0.9/24"}: "ambiguous",
	} {
		_, err := DockerOptions.Parse(map[string]string{option[0]: option[1]})
		require.ErrorContains(t, err, says)
	}
}

func TestMisspelledKeys(t *testing.T) {
	ours := []string{"overweave.routr", "Overweave.Router", "works.weave.router", "overweave.allow-addresses", "overwave.allow_adress"}
	for _, key := range append(ours, "router", "allow-address") {
		_, err := DockerOptions.Parse(map[string]string{key: "true"})
		require.ErrorContains(t, err, "write overweave.router or overweave.allow-address", key)
	}
	for _, key := range ours {
		require.True(t, DockerLabels.Resembles(key), key)
	}

	for _, key := range []string{"router", "traefik.router", "overweave.routes", "overweave.route", "overweave.allow-to"} {
		require.False(t, DockerLabels.Resembles(key), key)
	}
}

// FuzzParse checks that only the exact keys exempt a workload.
func FuzzParse(f *testing.F) {
	f.Add(RouterKey, "1")
	f.Add("overweave.allow-addresses", "10.40.0.9")
	f.Fuzz(func(t *testing.T, key, value string) {
		s, err := DockerOptions.Parse(map[string]string{key: value})
		if err != nil || (key != RouterKey && key != AllowAddressKey) {
			require.Zero(t, s)
		}
	})
}
