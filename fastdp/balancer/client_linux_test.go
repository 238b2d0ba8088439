package balancer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const patience = 30 * time.Second

// rig is a client between a backend and an inner namespace, for which the client can route.
type rig struct {
	*testing.T
	b                      *Balancer
	backend, client, inner *lab.Host
	virtual, backendAddr   netip.Addr
}

// forEachVersion runs a test with IPv4 and with IPv6 addresses. family is "ip" or "ip6".
func forEachVersion(t *testing.T, test func(r *rig, family string)) {
	labtest.RequireTool(t, "nft", "nftables")
	for family, format := range map[string]string{"ip": "10.32.%d.%d/24", "ip6": "fd00:%d::%d/64"} {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			addr := func(subnet, host int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf(format, subnet, host)) }
			r, l := &rig{T: t, b: new(Balancer), virtual: addr(1, 99).Addr(), backendAddr: addr(1, 1).Addr()}, labtest.New(t)
			var err error
			for name, h := range map[string]**lab.Host{"backend": &r.backend, "client": &r.client, "inner": &r.inner} {
				*h, err = l.Host(name)
				require.NoError(t, err)
			}
			_, err = l.Link(r.backend, r.client, lab.LinkConfig{A: addr(1, 1), B: addr(1, 2)})
			require.NoError(t, err)
			_, err = l.Link(r.client, r.inner, lab.LinkConfig{A: addr(2, 1), B: addr(2, 2)})
			require.NoError(t, err)
			out, err := r.inner.Command(t.Context(), labtest.RequireTool(t, "ip", "iproute2"),
				"route", "add", "default", "via", addr(2, 1).Addr().String()).CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.NoError(t, r.client.Do(func() error {
				return errors.Join(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0),
					os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0))
			}))
			r.serve(r.backend, ":80", "backend")
			r.serve(r.client, ":80", "client")
			r.apply(r.backendAddr)
			test(r, family)
		})
	}
}

func (r *rig) apply(backends ...netip.Addr) {
	r.Helper()
	require.NoError(r, r.b.Apply([]Client{{NetNS: r.client.Path(), Services: services{r.virtual: backends}}}))
}

// own adds a chain with one rule to the client's own table.
func (r *rig) own(kind, hook string, priority int, rule string) {
	r.Helper()
	nfttest.Run(r, r.client.Namespace, fmt.Sprintf("table inet own { chain %s-%s { type %[1]s hook %[2]s priority %d; %s; }; }", kind, hook, priority, rule))
}

// serve responds to TCP connections and UDP datagrams with a name.
func (r *rig) serve(h *lab.Host, addr, name string) net.PacketConn {
	version := "4"
	if r.virtual.Is6() {
		version = "6"
	}
	l, err := h.Listen("tcp"+version, addr)
	require.NoError(r, err)
	p, err := h.ListenPacket("udp"+version, addr)
	require.NoError(r, err)
	r.Cleanup(func() { _, _ = l.Close(), p.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = conn.Read(make([]byte, 1))
			_, _ = conn.Write([]byte(name))
			_ = conn.Close()
		}
	}()
	go func() {
		for _, from, err := p.ReadFrom(make([]byte, 1)); err == nil; _, from, err = p.ReadFrom(make([]byte, 1)) {
			_, _ = p.WriteTo([]byte(name), from)
		}
	}()
	return p
}

func (r *rig) dial(from *lab.Host, network string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	return from.DialContext(ctx, network, netip.AddrPortFrom(r.virtual, 80).String())
}

// exchange returns the name of the server, "refused", or the text of another error.
func exchange(conn net.Conn, err error) string {
	name, n := make([]byte, 20), 0
	if err == nil {
		_ = conn.SetDeadline(time.Now().Add(patience))
		if _, err = conn.Write([]byte{0}); err == nil {
			n, err = conn.Read(name)
		}
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return "refused"
	} else if err != nil {
		return err.Error()
	}
	return string(name[:n])
}

// expect checks the result of a new connection to the virtual address, for TCP and UDP unless networks is given.
func (r *rig) expect(from *lab.Host, want string, networks ...string) {
	r.Helper()
	if networks == nil {
		networks = []string{"tcp", "udp"}
	}
	for _, network := range networks {
		conn, err := r.dial(from, network)
		require.Equal(r, want, exchange(conn, err), network)
		if err == nil {
			require.NoError(r, conn.Close())
		}
	}
}

func TestForwardedPackets(t *testing.T) {
	forEachVersion(t, func(r *rig, _ string) {
		r.own("nat", "postrouting", 100, "masquerade")
		r.expect(r.inner, "backend")
		r.apply()
		r.expect(r.inner, "refused")
	})
}

func TestNoBackend(t *testing.T) {
	forEachVersion(t, func(r *rig, family string) {
		flow, err := r.dial(r.client, "udp")
		require.NoError(r, err)
		defer flow.Close()
		await := func(want string) {
			r.Helper()
			require.Eventually(r, func() bool {
				// A response that is in flight when the flow moves is lost, so do not wait long for it.
				timeout := time.AfterFunc(time.Second, func() { _ = flow.SetDeadline(time.Now()) })
				defer timeout.Stop()
				got := exchange(flow, nil)
				if got != "backend" && got != "refused" {
					r.Log(got)
					assert.Contains(r, got, "timeout")
				}
				return got == want
			}, patience, 20*time.Millisecond, want)
		}
		await("backend")
		r.apply()
		await("refused")
		nfttest.Reload(r.T, r.client.Namespace)
		r.expect(r.client, "refused")
		ping, err := r.client.DialContext(r.Context(), map[string]string{"ip": "ip4:icmp", "ip6": "ip6:ipv6-icmp"}[family], r.virtual.String())
		require.NoError(r, err)
		defer ping.Close()
		_, err = ping.Write([]byte{map[string]byte{"ip": 8, "ip6": 128}[family], 0, 0xf7, 0xff, 0, 0, 0, 0})
		require.NoError(r, err, "ping must not see EPERM")
		r.apply(r.backendAddr)
		await("backend")
	})
}

func TestOwnRulesComeFirst(t *testing.T) {
	forEachVersion(t, func(r *rig, family string) {
		loopback := map[string]string{"ip": "127.0.0.1", "ip6": "[::1]"}[family]
		r.serve(r.client, loopback+":15001", "sidecar")
		r.own("nat", "output", 100, fmt.Sprintf("meta l4proto { tcp, udp } th dport 80 dnat %s to %s:15001", family, loopback))
		r.expect(r.client, "sidecar")
		nfttest.Run(r, r.client.Namespace, "delete table inet "+tableName)
		r.b = new(Balancer)
		r.apply(r.backendAddr)
		r.expect(r.client, "sidecar")
		r.apply()
		r.expect(r.client, "sidecar")
	})
}

func TestOwnFilter(t *testing.T) {
	forEachVersion(t, func(r *rig, family string) {
		r.own("filter", "output", 0, fmt.Sprintf("policy drop; meta l4proto ipv6-icmp accept; ct state established,related accept; ct original %s daddr %s accept", family, r.virtual))
		r.own("filter", "input", 0, "policy drop; meta l4proto ipv6-icmp accept; iif lo accept; ct state established,related accept")
		r.expect(r.client, "backend")
		r.apply()
		r.expect(r.client, "refused")
	})
}

func TestUntranslatableConnectionsAreRefused(t *testing.T) {
	forEachVersion(t, func(r *rig, family string) {
		r.own("filter", "output", -300, "notrack")
		r.expect(r.client, "refused", "tcp")
		r.own("nat", "prerouting", -100, fmt.Sprintf("tcp dport 8080 dnat %s to %s", family, netip.AddrPortFrom(r.virtual, 80)))
		ctx, cancel := context.WithTimeout(r.Context(), patience)
		defer cancel()
		nfttest.Run(r, r.client.Namespace, "flush chain inet own filter-output")
		require.Equal(r, "refused", exchange(r.inner.DialContext(ctx, "tcp", netip.AddrPortFrom(r.backendAddr, 8080).String())))
	})
}

func TestRepair(t *testing.T) {
	forEachVersion(t, func(r *rig, _ string) {
		ns, err := namespace.Open(r.client.Path())
		require.NoError(r, err)
		defer ns.Close()
		flows := regexp.MustCompile(`\s*elements = \{[^}]*expires[^}]*\}`)
		list := func() string { return flows.ReplaceAllString(nfttest.Run(r, r.client.Namespace, "list ruleset"), "") }
		r.apply(r.virtual.Next())
		outdated := list()
		r.apply(r.backendAddr)
		want, before := list(), generation(ns)
		r.b = new(Balancer)
		r.apply(r.backendAddr)
		require.Equal(r, before, generation(ns), "a restart leaves the rules alone")

		ctx, cancel := context.WithCancel(r.Context())
		done := make(chan error)
		go func() { done <- r.b.Run(ctx) }()
		defer func() { cancel(); require.NoError(r, <-done) }()
		// Notifications reach this process only from a namespace for which its own namespace has an ID.
		require.NoError(r, netlink.SetNetNsIdByFd(ns.Fd(), int(namespace.Inode(r.client.Path())%(1<<30))))
		r.b.Forget(r.client.Path())
		r.apply(r.backendAddr)
		version := fmt.Sprint(nft.IPOf(r.virtual).Version)
		for _, damage := range []string{
			"flush ruleset", "flush table inet T", "flush chain inet T output", "flush map inet T backends" + version + "-1",
			"flush set inet T virtual4; flush set inet T virtual6", "add table inet T { flags dormant; }", "flush ruleset\n" + outdated,
		} {
			nfttest.Run(r, r.client.Namespace, strings.ReplaceAll(damage, "inet T", "inet "+tableName))
			require.Eventually(r, func() bool { return list() == want }, patience, 50*time.Millisecond, damage)
			r.expect(r.client, "backend")
		}
	})
}
