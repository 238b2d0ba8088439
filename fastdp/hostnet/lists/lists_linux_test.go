package lists_test

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// A Host configures the namespace of its process, so the tests do not run in parallel.
func TestMain(m *testing.M) { labtest.MainIsolated(m) }

const (
	patience = time.Minute            // for a connection that should succeed
	glance   = 200 * time.Millisecond // for a connection that should be denied
)

var (
	web, db = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")

	// onlyPostgres lets db accept only connections from web to port 5432.
	onlyPostgres = acl.Update{
		Reset:         true,
		AddedSubjects: []acl.Subject{{Addr: db, Direction: acl.Ingress, Chain: 1}},
		AddedChains:   []acl.Chain{{ID: 1, Direction: acl.Ingress, Groupings: [2]bool{true}}},
		AddedMembers:  []acl.Member{{Addr: web, Class: 1}},
		AddedEntries:  []acl.Entry{{Chain: 1, Class: 1, Ports: acl.PortRange{Protocol: allow.TCP, First: 5432, Last: 5432}}},
	}
)

func deniesSSH(c allow.Connection) bool { return c.Port == 22 }

// A site is a host with the containers web and db. The container db listens on the ports 22 and 5432.
type site struct {
	*hostnet.Host
	client    *lab.Namespace
	endpoints []acl.Endpoint
}

func newSite(t *testing.T) *site {
	l := labtest.New(t)
	require.NoError(t, lists.BridgeNetfilter())
	s := &site{}
	s.open(t)
	t.Cleanup(func() {
		for _, e := range s.endpoints {
			require.NoError(t, s.Detach(context.Background(), e.Port))
		}
		require.NoError(t, errors.Join(s.Close(), lists.Remove(lists.Config{})))
	})

	s.client = s.attach(t, l, "web", web)
	server := s.attach(t, l, "db", db)
	for _, addr := range []string{":22", ":5432"} {
		listener, err := server.Listen("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = listener.Close() })
	}
	return s
}

func (s *site) open(t *testing.T) {
	var err error
	s.Host, err = hostnet.Open(hostnet.Config{Peer: overlay.Local{Name: 0x020000000001}, Mode: hostnet.ModeBridge})
	require.NoError(t, err)
}

func (s *site) attach(t *testing.T, l *lab.Lab, name string, addr netip.Addr) *lab.Namespace {
	container, err := l.Host(name)
	require.NoError(t, err)

	a := hostnet.Attachment{Port: name, NetNS: container.Path(), Addresses: []netip.Prefix{netip.PrefixFrom(addr, 12)}}
	mac, err := s.Attach(t.Context(), a)
	require.NoError(t, err)

	s.endpoints = append(s.endpoints, acl.Endpoint{Port: name, MAC: mac, Addrs: []netip.Addr{addr}})
	return container.Namespace
}

// run runs the Host until stop is called.
func (s *site) run(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	return func() {
		cancel()
		require.NoError(t, <-done)
	}
}

func (s *site) connects(port uint16, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	conn, err := s.client.DialContext(ctx, "tcp", netip.AddrPortFrom(db, port).String())
	return err == nil && conn.Close() == nil
}

func (s *site) requireOnlyPostgres(t *testing.T) {
	t.Helper()
	require.True(t, s.connects(5432, patience))
	require.False(t, s.connects(22, glance))
}

func flushRuleset(t *testing.T) {
	conn, err := nftables.New()
	require.NoError(t, err)
	conn.FlushRuleset()
	require.NoError(t, conn.Flush())
}

func TestFilterAndGuard(t *testing.T) {
	s := newSite(t)
	filter, guard := lists.NewFilter(lists.Config{}), lists.NewGuard(lists.Config{})
	require.False(t, filter.Installed())
	require.True(t, s.connects(22, patience))

	log, err := lists.OpenLog(lists.Config{})
	require.NoError(t, err)
	defer log.Close()

	require.NoError(t, guard.Reset(s.endpoints))
	require.NoError(t, filter.Apply(onlyPostgres))
	require.True(t, filter.Installed())
	s.requireOnlyPostgres(t)

	denial, err := log.Read()
	require.NoError(t, err)
	require.Equal(t, allow.Connection{Source: web, Destination: db, Protocol: allow.TCP, Port: 22}, denial.Connection)
	require.Equal(t, acl.Ingress, denial.Direction)

	// The rules now allow web, but the guard takes its address for a forgery.
	require.NoError(t, guard.Set(acl.Endpoint{Port: "web", MAC: s.endpoints[0].MAC}))
	require.False(t, s.connects(5432, glance))

	require.NoError(t, errors.Join(filter.Check(), guard.Check()))
	require.NoError(t, lists.Remove(lists.Config{}))
	require.Error(t, filter.Check())
	require.Error(t, guard.Check())
	require.True(t, s.connects(22, patience))
}

func TestGateFailsClosed(t *testing.T) {
	s := newSite(t)
	var repairs atomic.Int32
	gate, err := lists.NewGate(s.Host, lists.GateConfig{Endpoints: s.endpoints, Denies: deniesSSH, Restored: func(int) { repairs.Add(1) }})
	require.NoError(t, err)
	require.NoError(t, gate.Apply(onlyPostgres))
	s.requireOnlyPostgres(t)

	// The Host does not run yet, so nothing restores the rules.
	flushRuleset(t)
	require.False(t, s.connects(22, glance))
	require.False(t, s.connects(5432, glance))

	defer s.run(t)()
	require.Eventually(t, func() bool { return repairs.Load() > 0 }, patience, time.Millisecond)
	require.NoError(t, gate.Check())
	s.requireOnlyPostgres(t)

	require.NoError(t, gate.Apply(acl.Update{RemovedMembers: onlyPostgres.AddedMembers}))
	require.False(t, s.connects(5432, glance))
}

func TestRulesOfPreviousGate(t *testing.T) {
	s := newSite(t)
	gate, err := lists.NewGate(s.Host, lists.GateConfig{Endpoints: s.endpoints, Denies: deniesSSH})
	require.NoError(t, err)
	require.NoError(t, gate.Apply(onlyPostgres))

	require.NoError(t, s.Close())
	s.open(t)
	s.requireOnlyPostgres(t)

	require.NoError(t, lists.Unseal(s.Host, lists.Config{}))
	require.NoError(t, lists.Remove(lists.Config{}))
	require.True(t, s.connects(22, patience))
}

func TestNewGateRefusesMistakes(t *testing.T) {
	s := newSite(t)
	_, err := lists.NewGate(s.Host, lists.GateConfig{})
	require.ErrorContains(t, err, "Denies are required")
	_, err = lists.NewGate(s.Host, lists.GateConfig{Config: lists.Config{NetNS: 3}, Denies: deniesSSH})
	require.ErrorContains(t, err, "NetNS must be zero")

	_, err = lists.NewGate(s.Host, lists.GateConfig{Denies: deniesSSH})
	require.NoError(t, err)
	_, err = lists.NewGate(s.Host, lists.GateConfig{Denies: deniesSSH})
	require.ErrorContains(t, err, "already has a Gate")
}

func TestPartsOfAccessRulesAreRefused(t *testing.T) {
	s := newSite(t)
	gate, err := lists.NewGate(s.Host, lists.GateConfig{Denies: deniesSSH})
	require.NoError(t, err)
	filter := lists.NewFilter(lists.Config{})

	for _, u := range []acl.Update{
		{Reset: true, Internet: &acl.Spans{}},
		{Reset: true, AddedEntries: []acl.Entry{{Chain: 1, Class: acl.InternetClass}}},
		{Reset: true, AddedEntries: []acl.Entry{{Chain: 1, Class: acl.HostClass}}},
		{Reset: true, AddedSubjects: []acl.Subject{{Addr: web, Direction: acl.Egress, Chain: 1, Refuse: true}}},
	} {
		require.ErrorIs(t, gate.Apply(u), errors.ErrUnsupported)
		require.ErrorIs(t, filter.Apply(u), errors.ErrUnsupported)
	}
	require.False(t, filter.Installed())
}
