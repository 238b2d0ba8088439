package cli

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// parseLaunch returns the configuration for flags of launch.
func parseLaunch(args ...string) (daemon.Config, error) {
	var f launchFlags
	cmd := newLaunch()
	cmd.ResetFlags()
	f.register(cmd)
	if err := cmd.ParseFlags(args); err != nil {
		return daemon.Config{}, err
	}
	return f.config(cmd.Flags().Args())
}

// TestLaunchFlags checks that variants of flags, as people and tools write them, have the same meaning as the canonical form.
func TestLaunchFlags(t *testing.T) {
	t.Setenv(passwordVariable, "")
	one := peer.MustParse("0a::1")
	local, private := netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("192.168.0.0/16")
	for typed, want := range map[string]func(*daemon.Config){
		"--name= 0A-00-00-00-00-01 ":                   func(c *daemon.Config) { c.Name = one },
		"--nickname=\"host 1\"":                        func(c *daemon.Config) { c.Nickname = "host 1" },
		"--host=[::1]":                                 func(c *daemon.Config) { c.Host = netip.IPv6Loopback() },
		"--mode=Bridged_FastDP":                        func(c *daemon.Config) { c.Mode = daemon.ModeBridged },
		"--overlays=Sleeve2, sleeve,":                  func(c *daemon.Config) { c.Overlays = []string{"sleeve2", "sleeve"} },
		"--trusted-subnets=10.0.0.0/24 192.168.1.1/16": func(c *daemon.Config) { c.TrustedSubnets = []netip.Prefix{local, private} },
		"--dns-allow= 10.0.0.7/24":                     func(c *daemon.Config) { c.DNSAllow = []netip.Prefix{local} },
		"--ipalloc-range=10.0.0.0/24\r\n":              func(c *daemon.Config) { c.Range = local },
		"--ipalloc-range= ":                            func(c *daemon.Config) { c.Range = netip.Prefix{} },
		"--ipalloc-init=Seed= 0a::1, 0a::1":            func(c *daemon.Config) { c.Bootstrap = ipam.Seed(one, one) },
		"--ipalloc-init=consensus = 3":                 func(c *daemon.Config) { c.Bootstrap = ipam.Consensus(3) },
		"--ipalloc-init=Observer":                      func(c *daemon.Config) { c.Bootstrap = ipam.Observer() },
		"--dns-listen-address=[::1]":                   func(c *daemon.Config) { c.DNSListen = "[::1]:53" },
		"--dns-domain=.example.org":                    func(c *daemon.Config) { c.DNSDomain = "example.org" },
		"--http-addr=unix:///run/w.sock":               func(c *daemon.Config) { c.HTTPAddr = "/run/w.sock" },
		"--http-addr=http://127.0.0.1:6784/":           func(c *daemon.Config) { c.HTTPAddr = "127.0.0.1:6784" },
		"--http-addr=":                                 func(c *daemon.Config) { c.HTTPAddr = "" },
		"--weave-bridge=weave2 ":                       func(c *daemon.Config) { c.Bridge = "weave2" },
		"--db-prefix='/var/db '":                       func(c *daemon.Config) { c.DBPrefix = "/var/db" },
		"--password= a ":                               func(c *daemon.Config) { c.Password = []byte(" a ") },
		"--log-level=WARN":                             func(*daemon.Config) {},
		"10.0.0.1, Host:6783 [fd00::1]":                func(c *daemon.Config) { c.Peers = []string{"10.0.0.1", "host:6783", "fd00::1"} },
		"":                                             func(*daemon.Config) {},
	} {
		expected, err := parseLaunch()
		require.NoError(t, err)
		want(&expected)
		got, err := parseLaunch(typed)
		require.NoError(t, err, typed)
		expected.Log, got.Log = nil, nil
		require.Equal(t, expected, got, typed)
	}
}

// TestPasswordVariable checks that the environment variable is used without the flag, and that the password is not trimmed.
func TestPasswordVariable(t *testing.T) {
	t.Setenv(passwordVariable, "secret\n")
	c, err := parseLaunch()
	require.NoError(t, err)
	require.Equal(t, "secret\n", string(c.Password))
	c, err = parseLaunch("--password", "other")
	require.NoError(t, err)
	require.Equal(t, "other", string(c.Password))
}

// TestFlagsOfCheck checks that the command line of launch is accepted as it is.
func TestFlagsOfCheck(t *testing.T) {
	require.NoError(t, newCheck().ParseFlags([]string{"--name=0a::1", "--password", "secret", "--plugin", "--proxy", "-H", "unix:///run/w.sock", "--resume", "10.0.0.1"}))
}
