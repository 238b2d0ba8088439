package podman

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIsPluginCall(t *testing.T) {
	for line, want := range map[string]bool{
		"/usr/libexec/netavark/weave create": true,
		"weave info":                         true,
		"weave setup /run/netns/a":           true,
		"weave teardown /run/netns/a":        true,
		"weave":                              false,
		"weave setup":                        false,
		"weave setup --help":                 false,
		"weave attach /run/netns/a":          false,
		"weaver create":                      false,
	} {
		require.Equal(t, want, isPluginCall(strings.Fields(line)), line)
	}
}

func TestNamesThatDNSCannotRepresent(t *testing.T) {
	longest := strings.Repeat("a", 63)
	c := container{ID: "1", Name: longest + "a", Network: network{Name: "shop"}}
	c.Endpoint.Interface, c.Endpoint.Aliases = "eth0", []string{"a..b", longest, "db.weave.local."}
	r, err := c.request("/run/netns/a")
	require.NoError(t, err)
	require.Equal(t, []string{longest, "db.weave.local."}, r.Names)
}

func TestExemptions(t *testing.T) {
	c := container{ID: "1", Network: network{Name: "shop", Options: map[string]string{"router": "true", "allow_address": "10.40.0.9"}}}
	c.Endpoint.Interface = "eth0"
	c.Endpoint.Options = map[string]string{"router": "false"}

	r, err := c.request("/run/netns/a")
	require.NoError(t, err)
	require.False(t, r.Router)
	require.Equal(t, []netip.Prefix{netip.MustParsePrefix("10.40.0.9/32")}, r.AllowAddresses)
}

func TestContainerWithStoredMistakeStarts(t *testing.T) {
	for list, want := range map[string]bool{"web:53": false, "web:53/tcp,udp": true, "224.0.0.0/4": true} {
		c := container{ID: "1", Network: network{Name: "shop"}}
		c.Endpoint.Interface = "eth0"
		c.Endpoint.Options = map[string]string{allowFrom: list}

		r, err := c.request("/run/netns/a")
		require.NoError(t, err)
		require.Equal(t, want, r.StoredLists, list)
	}
}

var refusedNetworks = map[string]string{
	`{"name":"a","options":{"allow_address":"web"}}`:      "option allow_address: invalid IP address",
	`{"name":"a","options":{"allow-to":"none"}}`:          "unknown option",
	`{"name":"a","options":{"allow_to":"db:53,udp"}}`:     "it can never match",
	`{"name":"a","labels":{"overweave.allow-to":"none"}}`: "use the option allow_from or allow_to",
	`null`:                                   "no name",
	`{"name":"a","network_interface":"br0"}`: "--interface-name",
	`{"name":"a","routes":[{}]}`:             "--route",
	`{"name":"a","network_dns_servers":["192.0.2.1"]}`:                         "--dns",
	`{"name":"a","ipam_options":{"driver":"dhcp"}}`:                            "--ipam-driver",
	`{"name":"a","options":{"mtu":"9000"}}`:                                    `option "mtu"`,
	`{"name":"Weave","subnets":[{"subnet":"10.40.0.0/24"}]}`:                   "default network",
	`{"name":"a","subnets":[{"subnet":"10.40.0.0/24","lease_range":{}}]}`:      "--ip-range",
	`{"name":"a","subnets":[{"subnet":"fd00::/64"},{"subnet":"fd01::/64"}]}`:   "only one subnet",
	`{"name":"a","subnets":[{"subnet":"10.40.0.0/24","gateway":"10.40.0.1"}]}`: "--gateway",
}

func TestRefusedNetworks(t *testing.T) {
	for text, want := range refusedNetworks {
		var n network
		require.NoError(t, json.Unmarshal([]byte(text), &n))
		_, err := n.request()
		require.ErrorContains(t, err, want, text)
	}
}

// FuzzRequest checks that no request puts a container in the default network or gives it a route by accident.
func FuzzRequest(f *testing.F) {
	const start = `{"container_id":"1","network_options":{"interface_name":"eth0","options":{"service":"app"}},"network":`
	f.Add(start + `{"name":"shop","internal":true}}`)
	for text := range refusedNetworks {
		f.Add(start + text + "}")
	}
	f.Fuzz(func(t *testing.T, text string) {
		var c container
		if json.Unmarshal([]byte(text), &c) != nil {
			return
		}
		_, _ = c.Network.request()
		if r, err := c.request("/run/netns/a"); err == nil {
			require.Equal(t, strings.EqualFold(c.Network.Name, "weave"), r.Network == "")
			require.NotEqual(t, c.Network.Internal, r.FallbackRoute || r.DefaultRoute)
		}
	})
}
