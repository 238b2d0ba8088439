package dnshold

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var loopbacks = []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback()}

func hold(t *testing.T, rules *table) *lab.Namespace {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	write(t, h.Namespace, rules, loopbacks)
	return h.Namespace
}

func write(t *testing.T, ns *lab.Namespace, rules *table, addrs []netip.Addr) {
	err := ns.Do(func() error { return rules.write(Addresses{Held: addrs}) })
	if errors.Is(err, errors.ErrUnsupported) {
		labtest.Unavailable(t, err)
	}
	require.NoError(t, err)
}

// refused reports whether a query is refused within a time.
func refused(t *testing.T, ns *lab.Namespace, network, addr string, wait time.Duration) bool {
	err := ns.Do(func() error {
		conn, err := net.DialTimeout(network, addr, wait)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write([]byte("query"))
		require.NoError(t, errors.Join(err, conn.SetDeadline(time.Now().Add(wait))))
		_, err = conn.Read(make([]byte, 1))
		return err
	})
	return errors.Is(err, syscall.ECONNREFUSED)
}

func requireHeld(t *testing.T, ns *lab.Namespace) {
	t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		for _, addr := range []string{"127.0.0.1:53", "[::1]:53"} {
			require.False(t, refused(t, ns, network, addr, 50*time.Millisecond), "%s %s", network, addr)
		}
		for _, addr := range []string{"127.0.0.2:53", "127.0.0.1:54", "[::1]:54"} {
			require.True(t, refused(t, ns, network, addr, time.Minute), "%s %s", network, addr)
		}
	}
}

func TestHoldsOnlyRefusals(t *testing.T) {
	rules := newTable(tableName("weave"), time.Hour)
	ns := hold(t, rules)
	requireHeld(t, ns)

	t.Log("another server gets the queries, and can reset its connections")
	udp, err := ns.ListenPacket("udp4", "127.0.0.1:53")
	require.NoError(t, err)
	tcp, err := ns.Listen("tcp4", "127.0.0.1:53")
	require.NoError(t, err)
	require.False(t, refused(t, ns, "udp", "127.0.0.1:53", 50*time.Millisecond))
	client, err := labtest.Dial(t.Context(), ns, tcp.Addr())
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, errors.Join(client.SetDeadline(time.Now().Add(time.Minute)), tcp.Close(), udp.Close()))
	_, err = client.Read(make([]byte, 1))
	require.ErrorIs(t, err, syscall.ECONNRESET)

	t.Log("an address is withdrawn, and a table that was removed comes back")
	write(t, ns, rules, loopbacks[1:])
	require.True(t, refused(t, ns, "udp", "127.0.0.1:53", time.Minute))
	require.NoError(t, ns.Do(func() error { return Remove("weave") }))
	require.True(t, refused(t, ns, "udp", "[::1]:53", time.Minute))
	write(t, ns, rules, loopbacks)
	requireHeld(t, ns)
}

func TestExpires(t *testing.T) {
	ns := hold(t, newTable(tableName("weave"), 100*time.Millisecond))
	require.True(t, refused(t, ns, "tcp", "127.0.0.1:53", time.Minute), "a repeated SYN is refused")
	require.True(t, refused(t, ns, "udp", "[::1]:53", time.Minute))
}

func TestSavedRuleset(t *testing.T) {
	labtest.Heavy(t)
	ns := hold(t, newTable(tableName("weave"), time.Hour))
	nfttest.Reload(t, ns)
	requireHeld(t, ns)
}

func TestRestoresEditedRules(t *testing.T) {
	labtest.Heavy(t)
	rules := newTable("hold", time.Hour)
	ns := hold(t, rules)
	for _, damage := range []string{"flush table inet hold", "insert rule inet hold responses accept"} {
		nfttest.Run(t, ns, damage)
		write(t, ns, rules, loopbacks)
		requireHeld(t, ns)
	}
}

// A server may have left all its addresses to other servers, whose queries the old rules must not divert.
func TestRemovesRulesOfPreviousRun(t *testing.T) {
	previous := newTable(tableName("weave"), time.Hour)
	ns := hold(t, previous)

	require.NoError(t, ns.Do(func() error {
		NewKeeper("weave", slog.Default()).Set(Addresses{})
		return nil
	}))
	require.True(t, refused(t, ns, "udp", "127.0.0.1:53", time.Minute))
}
