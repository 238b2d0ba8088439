package dnsserver

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func TestHostResolvers(t *testing.T) {
	root, now := t.TempDir(), time.Now()
	write := func(path, text string) {
		path = filepath.Join(root, path)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		now = now.Add(resolvConfInterval)
		require.NoError(t, os.Chtimes(path, now, now))
	}
	self := netip.MustParseAddrPort("172.17.0.1:53")
	f := &forwarder{self: func() []netip.AddrPort { return []netip.AddrPort{self} }}
	host := newHostResolvers(root, f.isSelf, slog.New(slog.DiscardHandler))
	f.upstreams = func() []netip.AddrPort { return host.servers(now) }
	check := func(why string, want ...string) {
		t.Helper()
		var got []string
		for _, s := range f.servers() {
			got = append(got, s.Addr().String())
		}
		require.Equal(t, want, got, why)
	}

	check("no files")
	write("run/systemd/resolve/resolv.conf", "nameserver 192.0.2.9\n")
	check("no /etc/resolv.conf", "192.0.2.9")
	write("etc/resolv.conf", "nameserver 192.0.2.1\n")
	check("an ordinary resolver", "192.0.2.1")
	write("etc/resolv.conf", "nameserver 127.0.0.53\n")
	check("the stub", "127.0.0.53", "192.0.2.9")
	write("run/systemd/resolve/resolv.conf", "nameserver 172.17.0.1\nnameserver 192.0.2.8\n")
	check("systemd-resolved forwards to this server", "127.0.0.53", "192.0.2.8")
	write("etc/resolv.conf", "nameserver 172.17.0.1\n")
	check("the host uses this server", "192.0.2.8")
	self = netip.MustParseAddrPort("0.0.0.0:53")
	write("etc/resolv.conf", "nameserver 127.0.0.53\n")
	write("run/systemd/resolve/resolv.conf", "nameserver 192.0.2.7\n")
	check("this server replaced the stub", "192.0.2.7")
}

func TestRebind(t *testing.T) {
	taken, free := listenLoopback(t), listenLoopback(t)
	first, second := free.Addr(), taken.Addr()
	var wanted atomic.Pointer[[]netip.AddrPort]
	wanted.Store(&[]netip.AddrPort{first})
	s, err := New(Config{
		Zone: newZone(t), Upstreams: upstreams(first),
		Addresses: func() ([]netip.AddrPort, error) { return *wanted.Load(), nil },
	})
	require.NoError(t, err)
	require.NoError(t, free.Close())
	run(t, s)
	require.Eventually(t, func() bool { return s.Status().Address == first }, patience, time.Millisecond)
	require.Len(t, resolve(t, "udp", first, "one.weave.local.", dns.TypeA).Answer, 1)
	require.Empty(t, s.Status().Upstreams, "the server must not forward to itself")

	wanted.Store(&[]netip.AddrPort{second, first})
	require.Error(t, s.Rebind())
	require.Equal(t, []netip.AddrPort{first}, s.Status().Addresses)

	require.NoError(t, taken.Close())
	wanted.Store(&[]netip.AddrPort{second})
	require.NoError(t, s.Rebind())
	require.Equal(t, []netip.AddrPort{second}, s.Status().Addresses)
	require.Len(t, resolve(t, "tcp", second, "one.weave.local.", dns.TypeA).Answer, 1)
	released, err := Listen(first.String())
	require.NoError(t, err)
	require.NoError(t, released.Close())
}

func TestReverseLookupInRange(t *testing.T) {
	up := newUpstream(t, "127.0.0.1:0", known)
	s := start(t, Config{Ranges: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, Upstreams: upstreams(up.addr)})
	ptr := func(name string) *dns.Msg {
		return resolve(t, "udp", s.sockets.Addr(), name+".in-addr.arpa.", dns.TypePTR)
	}
	require.Len(t, ptr("1.0.32.10").Answer, 1)
	require.Equal(t, dns.RcodeNameError, ptr("99.0.32.10").Rcode)
	require.Empty(t, up.seen)
	require.Len(t, ptr("9.2.0.192").Answer, 1, "addresses outside the range are forwarded")
}
