package userinput

import (
	"net/netip"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/peer"
)

// requireAll parses texts. The result must be the value, or an error that contains the rest of the value if it begins with "!".
func requireAll[T any](t *testing.T, read func(string) (T, error), show func(T) string, tests map[string]string) {
	t.Helper()
	for text, want := range tests {
		got, err := read(text)
		if says, fails := strings.CutPrefix(want, "!"); fails {
			require.ErrorContains(t, err, says, "%q", text)
			continue
		}
		require.NoError(t, err, "%q", text)
		require.Equal(t, want, show(got), "%q", text)
	}
}

func itself(s string) string { return s }

func TestTrim(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "a": "a", " a\r\n": "a", "\uFEFFa": "a", "a\u200b": "a", "\u00a0a": "a", `"a"`: "a", "' a '": "a", `"a'`: `"a'`, `"`: `"`,
		"a b": "a b", `""`: "",
	} {
		require.Equal(t, want, input.Trim(text), "%q", text)
	}
}

func TestList(t *testing.T) {
	for text, want := range map[string][]string{
		"": nil, ",": nil, "a": {"a"}, "a,b": {"a", "b"}, "a, b": {"a", "b"}, "a b": {"a", "b"}, " a ,, b,\n": {"a", "b"}, `"a","b"`: {"a", "b"},
	} {
		require.Equal(t, want, input.List(text), "%q", text)
	}
	require.Equal(t, []string{"a", "b", "c"}, input.List("a, b", "c"))
}

func TestTexts(t *testing.T) {
	requireAll(t, input.Text, itself, map[string]string{"host 1\n": "host 1", "a\nb": "!control character", "a\x1b[1m": "!control character"})
	choice := func(s string) (string, error) { return Choice(s, "one", "two") }
	requireAll(t, choice, itself, map[string]string{"one": "one", " TWO ": "two", "three": `!unknown value "three" (valid: one, two)`, "": "!unknown value"})
	requireAll(t, input.HostName, itself, map[string]string{
		"web": "web", "/web": "web", " /web\n": "web", "web_1-a": "web_1-a", "web.weave.local.": "web.weave.local.", "Web": "Web", "büro": "büro",
		"my web": "!host name", "": "!host name", "/": "!host name", "a/b": "!host name", "web;": "!host name", "web\x00": "!host name",
	})
	requireAll(t, Domain, itself, map[string]string{"weave.local.": "weave.local.", ".weave.local": "weave.local", "weave local": "!host name"})
	requireAll(t, input.DeviceName, itself, map[string]string{
		"weave": "weave", " eth1 ": "eth1", "br-0.100": "br-0.100", "": "!interface name", "a/b": "!interface name", "a b": "!interface name",
		"eth0:1": "!interface name", "..": "!interface name", "sixteen-bytes-xx": "!1 to 15 bytes",
	})
}

func TestAddresses(t *testing.T) {
	requireAll(t, Subnet, netip.Prefix.String, map[string]string{
		"10.32.0.0/12": "10.32.0.0/12", " 10.32.0.0/12\r": "10.32.0.0/12", "10.32.0.1/12": "!did you mean 10.32.0.0/12?", "10.32.0.0": "!CIDR",
		"fd00::/64": "!IPv4", "10.0.0.0/31": "!too small", "224.0.0.0/8": "!not usable for hosts", "127.0.0.0/8": "!not usable for hosts",
		"0.0.0.0/0": "!not usable for hosts", "240.0.0.0/8": "240.0.0.0/8",
	})
	requireAll(t, Network, netip.Prefix.String, map[string]string{
		"10.0.0.0/8": "10.0.0.0/8", "10.1.2.3/8": "10.0.0.0/8", "10.1.2.3": "10.1.2.3/32", "[fd00::1]": "fd00::1/128", "fd00::1/64": "fd00::/64",
		"here": "!CIDR", "10.0.0.0/33": "!CIDR", "fe80::1%eth0": "!CIDR",
	})
	requireAll(t, input.Addr, netip.Addr.String, map[string]string{
		"10.0.0.1": "10.0.0.1", "[fd00::1]": "fd00::1", "::ffff:10.0.0.1": "10.0.0.1", "fe80::1%eth0": "fe80::1%eth0", "[fd00::1": "!invalid IP address",
		"10.0.0.1:80": "!invalid IP address", "host": "!invalid IP address",
	})
	within := func(s string) (netip.Prefix, error) { return Address(s, netip.MustParsePrefix("10.32.1.0/24")) }
	requireAll(t, within, netip.Prefix.String, map[string]string{
		"10.32.1.5": "10.32.1.5/24", "10.32.2.5/12": "10.32.2.5/12", "10.32.2.5": "!prefix length", "10.32.0.0/12": "!network or broadcast",
		"10.47.255.255/12": "!broadcast", "10.0.0.0/31": "10.0.0.0/31", "10.0.0.1/32": "10.0.0.1/32", "224.0.0.5/24": "!not usable for hosts",
		"fd00::5/64": "!want an IPv4 address",
	})
	dns := func(s string) (netip.AddrPort, error) { return AddrPort(s, 53) }
	requireAll(t, dns, netip.AddrPort.String, map[string]string{
		"10.0.0.1:5353": "10.0.0.1:5353", "10.0.0.1": "10.0.0.1:53", "[fd00::1]": "[fd00::1]:53", "fd00::1": "[fd00::1]:53", "[::]:53": "[::]:53",
		"localhost:53": "!IP address or port", "5353": "!IP address or port",
	})
	requireAll(t, HostPort, itself, map[string]string{":6782": ":6782", "127.0.0.1:6782 ": "127.0.0.1:6782", "6782": "!want host:port", "::1:6782": "!want host:port"})
}

func TestPeers(t *testing.T) {
	requireAll(t, PeerName, peer.Name.String, map[string]string{
		"0a:00:00:00:00:01": "0a:00:00:00:00:01", "0A-00-00-00-00-01": "0a:00:00:00:00:01", "0a00.0000.0001": "0a:00:00:00:00:01",
		" 0A::1 ": "0a:00:00:00:00:01", "me": "!six hex groups", "0a:00:00:00:00:00:00:01": "!six hex groups", "0:0:0:0:0:0": "!all zeros", "01::1": "!multicast address",
	})
	requireAll(t, input.Target, itself, map[string]string{
		"10.0.0.1": "10.0.0.1", " Host-1 ": "host-1", "HOST:6783": "host:6783", "[fd00::1]": "fd00::1", "[FD00::1]:6783": "[fd00::1]:6783",
		"fe80::1%Eth0": "fe80::1%Eth0", "http://host": "!invalid peer address", "": "!invalid peer address", "0.0.0.0": "!not a unicast",
		"224.0.0.1:6783": "!not a unicast", "a:b:c": "!invalid peer address", "--min-security": "!looks like a flag",
	})
}

// FuzzInput parses any text with all functions. An accepted value must be accepted again unchanged.
func FuzzInput(f *testing.F) {
	for _, text := range []string{"[fd00::1]:53", "10.32.0.0/12", " /Web.weave.local.\r\n", "'0A-00-00-00-00-01'", "a, b", "\uFEFF\"x\"", "fe80::1%A"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) {
			return
		}
		for name, read := range map[string]func(string) (string, error){
			"host name": input.HostName, "device": input.DeviceName, "target": input.Target, "host:port": HostPort,
			"subnet":  func(s string) (string, error) { p, err := Subnet(s); return p.String(), err },
			"network": func(s string) (string, error) { p, err := Network(s); return p.String(), err },
			"peer":    func(s string) (string, error) { p, err := PeerName(s); return p.String(), err },
		} {
			once, err := read(text)
			if err != nil {
				continue
			}
			twice, err := read(once)
			require.NoError(t, err, "%s %q", name, text)
			require.Equal(t, once, twice, "%s %q", name, text)
		}
	})
}
