package attach

import (
	"context"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// TestIdentify checks the default IDs of attachments.
func TestIdentify(t *testing.T) {
	a := newTable(nil)
	require.NoError(t, a.put(running("known", "p"), writeNever))
	for ns, want := range map[target]string{
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "ethwe"}:           "c1",
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "eth1"}:            "c1/eth1",
		{ref: "c1", Ref: namespace.Ref{Path: "/run/netns/c1"}, iface: "eth1", port: "p"}: "known",
	} {
		id, _, err := a.identify(ns, "", false)
		require.NoError(t, err)
		require.Equal(t, want, id)
	}
	id, _, err := a.identify(target{ref: "7", Ref: namespace.Ref{Path: "/proc/7/ns/net"}, iface: "eth1"}, "", false)
	require.NoError(t, err)
	require.Regexp(t, "^netns-", id)
}

// TestVacateWaits claims the address of a container that has ended, while another request works on that container.
func TestVacateWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParsePrefix("10.2.1.7/24")
		m := newManager(t, Config{Known: []workload.Record{{
			ID: "old", Phase: workload.Running,
			Identity: workload.Identity{Addresses: []netip.Prefix{addr}},
			Device:   workload.Device{Port: "none"},
		}}})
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

// TestVacateSparesStarted claims the address of a container whose interface another request is about to create.
func TestVacateSparesStarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParsePrefix("10.2.1.7/24")
		m := newManager(t, Config{Known: []workload.Record{{
			ID: "starting", Phase: workload.Running,
			Identity: workload.Identity{Addresses: []netip.Prefix{addr}},
			Device:   workload.Device{Port: "port"},
		}}})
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

// TestNamesAfterFailedChange checks that a change that fails withdraws the names that it has registered, and
// no others: neither the workload's earlier names nor the names that a client has added.
func TestNamesAfterFailedChange(t *testing.T) {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	table, err := dns.New(dns.Config{Bus: bus})
	require.NoError(t, err)

	att := running("c1", "port")
	att.Addresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}
	att.Names = []string{"web"}
	m := newManager(t, Config{Names: table, Domain: table.Domain(), Known: []workload.Record{att}}, "port")
	require.NoError(t, table.Register("added."+table.Domain(), "c1", att.Addresses[0].Addr()))

	err = m.Edit(t.Context(), "c1", func(att *workload.Record) error {
		att.Names = []string{"added", "api", "web", strings.Repeat("x", 64)}
		return nil
	})
	require.ErrorIs(t, err, dns.ErrInvalidName)

	entries := func(live bool) (list []string) {
		for _, e := range table.Entries() {
			if e.Live() == live {
				list = append(list, strings.TrimSuffix(e.Hostname, "."+table.Domain()))
			}
		}
		return list
	}
	require.Equal(t, []string{"api"}, entries(false), "registered and withdrawn")
	require.Equal(t, []string{"added", "web"}, entries(true))
}

// stuckHost cannot remove interfaces.
type stuckHost struct{ machine.Host }

func (stuckHost) Detach(context.Context, string) error { return syscall.EBUSY }

func TestInterfaceThatStaysKeepsItsRecord(t *testing.T) {
	m := newManager(t, Config{Known: []workload.Record{running("web", "port")}}, "port")
	m.cfg.Host = stuckHost{m.cfg.Host}

	require.ErrorIs(t, m.Detach(t.Context(), "web", false), syscall.EBUSY)
	require.Equal(t, workload.Running, m.record("web").Phase)
}
