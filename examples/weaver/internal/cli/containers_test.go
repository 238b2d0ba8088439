package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMistypedAddressIsNotAContainer(t *testing.T) {
	for _, arg := range []string{"10.32.0.256", "10.32.0.7/12", "10.32.7"} {
		_, err := weaver(t, "dns-add", arg, "--name", "db", "--http-addr", filepath.Join(t.TempDir(), "socket"))
		require.ErrorContains(t, err, "invalid IP address", arg)
	}
}

func TestParseDestination(t *testing.T) {
	for args, want := range map[string]string{
		"web": "web icmp", "web tcp/80": "web tcp/80", "web:80": "web tcp/80", "web:53/UDP": "web udp/53", "web:53 udp": "web udp/53",
		"shop/db-0:5432": "shop/db-0 tcp/5432", "[fd00::1]:80": "fd00::1 tcp/80", "fd00::80": "fd00::80 icmp",
		"cni:pods/c1/eth0": "cni:pods/c1/eth0 icmp",
	} {
		to, protocol, _ := strings.Cut(args, " ")
		to, p, err := parseDestination(to, protocol)
		require.NoError(t, err, args)
		require.Equal(t, want, to+" "+p.String())
	}
	for _, args := range []string{"web:0", "web:65536", "web:80 tcp/81", "web:80 icmp", "web:80/http", "web:53/udp tcp"} {
		to, protocol, _ := strings.Cut(args, " ")
		_, _, err := parseDestination(to, protocol)
		require.Error(t, err, args)
	}
}

func FuzzParseDestination(f *testing.F) {
	f.Add("[fd00::1]:53/udp", "")
	f.Fuzz(func(t *testing.T, text, protocol string) {
		if to, p, err := parseDestination(text, protocol); err == nil && to != text {
			require.NotZero(t, p.Port)
		}
	})
}
