package attach

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestIdentify checks the default IDs of attachments.
func TestIdentify(t *testing.T) {
	a := newTable(nil)
	a.set(store.Attachment{ID: "known", Port: "p"})
	for ns, want := range map[target]string{
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "ethwe"}:           "c1",
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "eth1"}:            "c1/eth1",
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "eth1", port: "p"}: "known",
	} {
		id, err := a.identify(ns, "", false)
		require.NoError(t, err)
		require.Equal(t, want, id)
	}
	id, err := a.identify(target{ref: "7", Ref: namespace.Ref{Path: "/proc/7/ns/net"}, iface: "eth1"}, "", false)
	require.NoError(t, err)
	require.Regexp(t, "^netns-", id)
}

// TestChooseGateway checks that the gateway is an address of the host whose subnet contains that of the container.
func TestChooseGateway(t *testing.T) {
	list := func(texts ...string) (out []netip.Prefix) {
		for _, s := range texts {
			out = append(out, netip.MustParsePrefix(s))
		}
		return out
	}
	for _, tt := range []struct {
		host, container []netip.Prefix
		want            string
	}{
		{list("10.32.0.1/12"), list("10.33.0.7/12"), "10.32.0.1"},
		{list("10.32.0.1/12"), list("10.32.1.7/24"), "10.32.0.1"},
		{list("10.32.2.1/24", "10.32.1.1/24"), list("10.32.1.7/24"), "10.32.1.1"},
		{list("10.32.2.1/24"), list("10.32.1.7/24", "10.32.2.7/24"), "10.32.2.1"},
		{list("10.32.2.1/24"), list("10.32.1.7/12"), ""},
	} {
		got, err := Config{}.chooseGateway(tt.host, tt.container)
		if tt.want == "" {
			require.ErrorIs(t, err, ErrUnsupported)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, tt.want, got.String())
	}
}

// TestVacateWaits claims the address of a container that has ended, while another request works on that container.
func TestVacateWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParsePrefix("10.2.1.7/24")
		m := newManager(t, Config{Known: []store.Attachment{{ID: "old", Port: "none", Addresses: []netip.Prefix{addr}}}})
		unlock, err := m.Lock(t.Context(), "old")
		require.NoError(t, err)
		vacated := make(chan error, 1)
		go func() { vacated <- m.Vacate(t.Context(), addr.Addr()) }()
		synctest.Wait()
		unlock()
		require.NoError(t, <-vacated)
		require.Empty(t, m.List())
	})
}

// TestNamesAfterFailedAttach checks that a request that fails withdraws the names that it has registered, and no others: neither those of
// the attachment nor those that a client has added.
func TestNamesAfterFailedAttach(t *testing.T) {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: peer.MustParse("0a:00:00:00:00:01"), UID: 1})
	names, err := dns.New(dns.Config{Bus: bus})
	require.NoError(t, err)
	first, second := netip.MustParsePrefix("10.32.0.1/12"), netip.MustParsePrefix("10.32.0.2/12")
	a := newManager(t, Config{Names: names, Domain: names.Domain()})
	before := store.Attachment{ID: "c1", Addresses: []netip.Prefix{first}, Names: []string{"web"}}
	require.NoError(t, a.Names.Register(before))
	require.NoError(t, names.Register("added."+names.Domain(), "c1", first.Addr()))

	att := store.Attachment{ID: "c1", Addresses: []netip.Prefix{first, second}, Names: []string{"added", "api", "web", strings.Repeat("x", 64)}, Pending: true}
	stub := before
	stub.Names, stub.Pending = nil, true
	_, err = a.change(t.Context(), before, true, func(c *change) error {
		c.current = stub
		return c.apply(t.Context(), att, nil)
	})
	require.ErrorIs(t, err, dns.ErrInvalidName)
	entries := func(live bool) (list []string) {
		for _, e := range names.Entries() {
			if e.Live() == live {
				list = append(list, strings.TrimSuffix(e.Hostname, "."+names.Domain())+" "+e.Addr.String())
			}
		}
		return list
	}
	require.Equal(t, []string{"added 10.32.0.2", "api 10.32.0.1", "api 10.32.0.2", "web 10.32.0.2"}, entries(false), "registered and withdrawn")
	require.Equal(t, []string{"added 10.32.0.1", "web 10.32.0.1"}, entries(true))
}

// TestGatewayWaits checks that no container gets an address of the host as its gateway before that is known to stay.
func TestGatewayWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := hostaddr.Open(hostaddr.Config{Machine: machine.Real(), Bridge: "lo", Range: netip.MustParsePrefix("127.0.0.0/8")})
		require.NoError(t, err)
		container := []netip.Prefix{netip.MustParsePrefix("127.0.0.2/8")}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _, err = Config{Gateways: e, Expose: true}.awaitGateways(ctx, container)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		go (&hostaddr.Keeper{Set: e}).Run(t.Context(), nil)
		gateway, _, err := Config{Gateways: e, Expose: true}.awaitGateways(t.Context(), container)
		require.NoError(t, err)
		require.Equal(t, "127.0.0.1", gateway.String())
	})
}

// TestVacateSparesStarted claims the address of a container whose interface another request is about to create.
func TestVacateSparesStarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParsePrefix("10.2.1.7/24")
		m := newManager(t, Config{Known: []store.Attachment{{ID: "starting", Port: "port", Addresses: []netip.Prefix{addr}}}})
		unlock, err := m.Lock(t.Context(), "starting")
		require.NoError(t, err)
		vacated := make(chan error, 1)
		go func() { vacated <- m.Vacate(t.Context(), addr.Addr()) }()
		synctest.Wait()
		m.cfg.Host.(*fakeHost).setPort("port", true)
		unlock()
		require.NoError(t, <-vacated)
		require.Len(t, m.List(), 1)
	})
}
