package dnsserver

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/textfile"
)

// TestParseResolvConf: servers are read from files of many forms, and other values are reported.
func TestParseResolvConf(t *testing.T) {
	for content, want := range map[string]struct{ servers, unknown string }{
		"":                                    {},
		"nameserver":                          {},
		"search nameserver 10.0.0.1":          {},
		"; nameserver 10.0.0.1":               {},
		" # nameserver 10.0.0.1":              {},
		"options edns0 trust-ad ndots:x":      {},
		"nameserver 10.0.0.1":                 {"10.0.0.1:53", ""},
		"\tnameserver   fd00::1  # note":      {"[fd00::1]:53", ""},
		"nameserver fe80::1%eth0":             {"[fe80::1%eth0]:53", ""},
		"nameserver ::ffff:10.0.0.2":          {"10.0.0.2:53", ""},
		"NameServer 10.0.0.1":                 {"10.0.0.1:53", ""},
		"\uFEFFnameserver 10.0.0.1\r\n":       {"10.0.0.1:53", ""},
		"nameserver 10.0.0.1\rnameserver ::1": {"10.0.0.1:53 [::1]:53", ""},
		"nameserver 10.0.0.1\n\nnameserver 10.0.0.2\nnameserver 10.0.0.1":                {"10.0.0.1:53 10.0.0.2:53", ""},
		"\xff\xfen\x00a\x00m\x00e\x00s\x00e\x00r\x00v\x00e\x00r\x00 \x00:\x00:\x001\x00": {"[::1]:53", ""},
		"nameserver 10.0.0.1#comment":                                       {"10.0.0.1:53", ""},
		"nameserver 10.0.0.1;comment":                                       {"10.0.0.1:53", ""},
		"nameserver [fd00::1]":                                              {"[fd00::1]:53", ""},
		"nameserver [fd00::1]:5353":                                         {"[fd00::1]:5353", ""},
		"nameserver 10.0.0.1:5353":                                          {"10.0.0.1:5353", ""},
		"nameserver 10.0.0.1, 10.0.0.2 ::1":                                 {"10.0.0.1:53 10.0.0.2:53 [::1]:53", ""},
		"nameserver \"10.0.0.1\"":                                           {"10.0.0.1:53", ""},
		"nameserver\u00a010.0.0.1":                                          {"10.0.0.1:53", ""},
		"domain x\nnameserver ns.example.com":                               {"", "2 ns.example.com"},
		"nameserver 10.0.0.256\nnameserver 10.0.0.1:0\nnameserver 10.0.0.3": {"10.0.0.3:53", "1 10.0.0.256, 2 10.0.0.1:0"},
	} {
		var servers, unknown []string
		text, err := textfile.ReadAll(strings.NewReader(content), resolvConfSize)
		require.NoError(t, err)
		got, rest := parseResolvConf(text)
		for _, s := range got {
			servers = append(servers, s.String())
		}
		for _, u := range rest {
			unknown = append(unknown, fmt.Sprint(u.line, " ", u.value))
		}
		require.Equal(t, want.servers, strings.Join(servers, " "), "%q", content)
		require.Equal(t, want.unknown, strings.Join(unknown, ", "), "%q", content)
	}
}

// TestResolvConfWarns: an invalid name server is logged once for each version of the file.
func TestResolvConfWarns(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(path, []byte("nameserver ns.example.com\n"), 0o600))
	var log strings.Builder
	r := &resolvConf{path: path, log: slog.New(slog.NewTextHandler(&log, nil))}
	now := time.Unix(1500000000, 0)
	for range 3 {
		require.Empty(t, r.servers(now))
		now = now.Add(resolvConfInterval)
	}
	require.Equal(t, 1, strings.Count(log.String(), "line=1 value=ns.example.com"), log.String())
	require.Equal(t, 1, strings.Count(log.String(), "lists no name servers"), log.String())
}

func TestResolvConfFollowsFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	now := time.Unix(1500000000, 0)
	r := &resolvConf{path: path, log: slog.New(slog.DiscardHandler)}
	write := func(content string) {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		require.NoError(t, os.Chtimes(path, now, now))
	}
	servers := func(addrs ...string) (out []netip.AddrPort) {
		for _, a := range addrs {
			out = append(out, netip.AddrPortFrom(netip.MustParseAddr(a), 53))
		}
		return out
	}
	require.Empty(t, r.servers(now), "no file yet")
	write("nameserver 10.0.0.1\n")
	require.Empty(t, r.servers(now.Add(4*time.Second)), "not looked at yet")
	now = now.Add(5 * time.Second)
	require.Equal(t, servers("10.0.0.1"), r.servers(now))
	write("nameserver 10.0.0.2\nnameserver fd00::1\n")
	now = now.Add(5 * time.Second)
	require.Equal(t, servers("10.0.0.2", "fd00::1"), r.servers(now))
	require.NoError(t, os.Remove(path))
	now = now.Add(5 * time.Second)
	require.Equal(t, servers("10.0.0.2", "fd00::1"), r.servers(now), "the last good content stays")
	require.Empty(t, (&resolvConf{}).servers(now), "no path")
}

// TestResolvConfServer gives a server the path, and reads the upstreams off its status. One at our own address is another
// server, as our port is not that of DNS.
func TestResolvConfServer(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(path, []byte("nameserver 10.0.0.1\nnameserver 127.0.0.1\noptions trust-ad\n"), 0o600))
	s := start(t, Config{ResolvConf: path})
	require.Equal(t, []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:53"), netip.MustParseAddrPort("127.0.0.1:53")}, s.Status().Upstreams)
}

func FuzzParseResolvConf(f *testing.F) {
	f.Add([]byte("nameserver 10.0.0.1\noptions trust-ad\n"))
	f.Add([]byte("nameserver fe80::1%eth0\r\nsearch a b\n"))
	f.Add([]byte("\uFEFFnameserver [fd00::1]:5353, 10.0.0.1#x\r"))
	f.Add([]byte("\xff\xfen\x00"))
	f.Fuzz(func(t *testing.T, content []byte) {
		servers, unknown := parseResolvConf(content)
		require.LessOrEqual(t, len(servers)+len(unknown), len(content))
		for i, s := range servers {
			require.True(t, s.IsValid() && s.Port() != 0)
			require.False(t, slices.Contains(servers[:i], s))
		}
	})
}
