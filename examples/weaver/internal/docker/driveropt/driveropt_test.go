package driveropt

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOptions(t *testing.T) {
	network, err := OfNetwork(map[string]string{PrefixKey: "eth"})
	require.NoError(t, err)
	require.Equal(t, Options{Multicast: MulticastDefault, Prefix: "eth"}, network)

	endpoint, err := network.WithEndpoint(map[string]string{MulticastKey: "", InterfaceKey: "data0"})
	require.NoError(t, err)
	require.Equal(t, Options{Multicast: MulticastOn, Prefix: "data", Interface: "data0"}, endpoint)

	network, err = OfNetwork(map[string]string{PrefixKey: "much-too-long-for-linux", MulticastKey: "false"})
	require.ErrorContains(t, err, PrefixKey)
	require.Equal(t, Options{Multicast: MulticastOff}, network)
}

func TestIgnored(t *testing.T) {
	effective := map[string]string{MTUKey: "1376", PrefixKey: "eth", MulticastKey: "", "com.docker.network.enable_ipv6": "true"}
	require.Empty(t, IgnoredOfNetwork(effective, map[string]string{"network": "shop"}, 1376))
	ignored := IgnoredOfNetwork(map[string]string{MTUKey: "1500", PrefixKey: "a b", "encrypted": ""}, map[string]string{"overweave.network": "shop"}, 1376)
	for _, key := range []string{MTUKey, PrefixKey, "encrypted", "overweave.network"} {
		require.Contains(t, strings.Join(ignored, "\n"), key)
	}

	options := map[string]string{InterfaceKey: "eth1", "com.docker.network.endpoint.sysctls": ""}
	require.Empty(t, IgnoredOfEndpoint(options, "eth1"))
	require.Len(t, IgnoredOfEndpoint(options, "eth0"), 1)
}

// FuzzNames checks that Docker can always make a valid device name from the prefix.
func FuzzNames(f *testing.F) {
	f.Add("eth", "data0")
	f.Add("a/b", "123")
	f.Add("thirteen-byte", "fifteen-bytes-0")
	f.Fuzz(func(t *testing.T, prefix, name string) {
		network, _ := OfNetwork(map[string]string{PrefixKey: prefix})
		o, err := network.WithEndpoint(map[string]string{InterfaceKey: name})
		require.NoError(t, err)
		require.Less(t, len(o.Prefix+"99"), 16)
		require.Less(t, len(o.Interface), 16)
		require.False(t, strings.ContainsAny(o.Prefix+o.Interface, "/:% \t\n\x00"))
	})
}

// FuzzSelect checks that options never select two networks, and that a selection is not reported as ignored.
func FuzzSelect(f *testing.F) {
	f.Add(" Network", "shop", "false")
	f.Add("network", "shop", "")
	f.Fuzz(func(t *testing.T, key, name, shared string) {
		options := map[string]string{key: name, DefaultKey: shared}
		s, _ := Select(options)
		require.False(t, s.Default && s.Isolated != "")
		if s.Isolated != "" {
			require.Empty(t, IgnoredOfNetwork(options, nil, 1376))
		}
	})
}
