package shortcut

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"

	hostfirewall "github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// An administrator stops a stateful firewall and starts it again. The shortcut carries the
// connection in between, so its conntrack entry falls behind.
func TestConnectionSurvivesFirewallRestart(t *testing.T) {
	a, b := newHosts(t, Config{})
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		labtest.Unavailable(t, fmt.Errorf("br_netfilter: %w", err))
	}
	// Masquerading, as for Docker, keeps conntrack running while the firewall is stopped.
	a.do(t, func() error {
		_, err := hostfirewall.Ensure(hostfirewall.Rules{Bridge: bridge, Exposed: []netip.Prefix{subnet}, Masquerade: true})
		return err
	})
	startFirewall := func() (stop func()) {
		forward := nftables.Chain{Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter}
		stop = a.addRule(t, nftables.TableFamilyIPv4, forward,
			&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
			&expr.Cmp{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitINVALID)},
			&expr.Verdict{Kind: expr.VerdictDrop})
		a.Refresh(t.Context())
		require.False(t, a.Status().Active)
		return stop
	}
	stopFirewall := startFirewall()

	l, err := b.container.Listen("tcp4", b.addr.String()+":0")
	require.NoError(t, err)
	defer l.Close()
	client, err := a.container.DialContext(t.Context(), "tcp4", l.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	server, err := l.Accept()
	require.NoError(t, err)
	defer server.Close()
	send := func(from, to net.Conn) {
		t.Helper()
		const size = 1 << 20 // more than the window that conntrack has seen
		go func() { _, _ = from.Write(make([]byte, size)) }()
		require.NoError(t, to.SetReadDeadline(time.Now().Add(patience)))
		_, err := io.CopyN(io.Discard, to, size)
		require.NoError(t, err)
	}

	stopFirewall()
	awaitShortcut(t, a, b)
	send(client, server)
	send(server, client)
	startFirewall()
	send(client, server)
	send(server, client)
}
