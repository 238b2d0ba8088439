package cli

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// parseLaunch returns the configuration for flags of launch.
func parseLaunch(args ...string) (launch.Config, error) {
	f, err := parseLaunchFlags(args)
	if err != nil {
		return launch.Config{}, err
	}
	return f.config(f.Args())
}

// TestLaunchFlags checks that variants of flags, as people and tools write them, have the same meaning as the canonical form.
func TestLaunchFlags(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	one := peer.MustParse("0a::1")
	local, private := netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("192.168.0.0/16")
	for typed, want := range map[string]func(*launch.Config){
		"--name= 0A-00-00-00-00-01 ":                   func(c *launch.Config) { c.Name = one },
		"--nickname=\"host 1\"":                        func(c *launch.Config) { c.Nickname = "host 1" },
		"--host=[::1]":                                 func(c *launch.Config) { c.Host = netip.IPv6Loopback() },
		"--mode=Bridged_FastDP":                        func(c *launch.Config) { c.Mode = hostnet.ModeBridgedFastdp },
		"--overlays=Sleeve2, sleeve,":                  func(c *launch.Config) { c.Overlays = []string{"sleeve2", "sleeve"} },
		"--trusted-subnets=10.0.0.0/24 192.168.1.1/16": func(c *launch.Config) { c.TrustedSubnets = []netip.Prefix{local, private} },
		"--dns-allow= 10.0.0.7/24":                     func(c *launch.Config) { c.DNSAllow = []netip.Prefix{local} },
		"--ipalloc-range=10.0.0.0/24\r\n":              func(c *launch.Config) { c.Range = local },
		"--ipalloc-range= ":                            func(c *launch.Config) { c.Range = netip.Prefix{} },
		"--ipalloc-init=Seed= 0a::1, 0a::1":            func(c *launch.Config) { c.Bootstrap = ipam.Seed(one, one) },
		"--ipalloc-init=consensus = 3":                 func(c *launch.Config) { c.Bootstrap = ipam.Consensus(3) },
		"--ipalloc-init=Observer":                      func(c *launch.Config) { c.Bootstrap = ipam.Observer() },
		"--dns-listen-address=Bridges":                 func(c *launch.Config) { c.DNSListen = "bridges" },
		"--dns-listen-address=[::1]":                   func(c *launch.Config) { c.DNSListen = "[::1]:53" },
		"--dns-domain=.example.org":                    func(c *launch.Config) { c.DNSDomain = "example.org" },
		"--http-addr=unix:///run/w.sock":               func(c *launch.Config) { c.HTTPAddr = "/run/w.sock" },
		"--http-addr=http://127.0.0.1:6784/":           func(c *launch.Config) { c.HTTPAddr = "127.0.0.1:6784" },
		"--http-addr=":                                 func(c *launch.Config) { c.HTTPAddr = "" },
		"--weave-bridge=weave2 ":                       func(c *launch.Config) { c.Bridge = "weave2" },
		"--db-prefix='/var/db '":                       func(c *launch.Config) { c.DBPrefix = "/var/db" },
		"--password= a ":                               func(c *launch.Config) { c.Password = []byte(" a ") },
		"--log-level=WARN":                             func(*launch.Config) {},
		"10.0.0.1, Host:6783 [fd00::1]":                func(c *launch.Config) { c.Peers = []string{"10.0.0.1", "host:6783", "fd00::1"} },
		"":                                             func(*launch.Config) {},
	} {
		expected, err := parseLaunch()
		require.NoError(t, err)
		want(&expected)
		got, err := parseLaunch(typed)
		require.NoError(t, err, typed)
		expected.Log, got.Log = nil, nil
		expected.Gaps, got.Gaps = nil, nil
		expected.PasswordSlips, got.PasswordSlips = nil, nil
		require.Equal(t, expected, got, typed)
	}
}

// TestPasswordVariable checks that the environment variable is used without the flag, and that the password is not trimmed.
func TestPasswordVariable(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "secret\n")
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
