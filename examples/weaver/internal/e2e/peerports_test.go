package e2e

import (
	"context"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// openCluster starts two exposed hosts without a password. The container of the first host uses its host as the gateway.
func openCluster(t *testing.T, mode string) (a, b *member) {
	flags := "--expose --mode=" + mode + " "
	m := tunnelHosts(t, "10.99.0.%d", flags, flags)
	a, b = m[0], m[1]
	a.awaitExposed()
	b.awaitExposed()

	a.setSysctl("ipv4/ip_forward", "1")
	ip := labtest.RequireTool(t, "ip", "iproute2")
	require.NoError(t, a.container.Command(t.Context(), ip, "route", "replace", "default", "via", a.overlayIP()).Run())

	// Port 80 shows that the ways to the hosts work. The other container belongs to a nested cluster.
	for ns, addr := range map[*lab.Namespace]string{a.Namespace: ":80", b.Namespace: ":80", b.container: ":6783"} {
		l, err := ns.Listen("tcp4", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
	}
	return a, b
}

func (m *member) overlayIP() string { return m.report().Bridge.Addresses[0].Addr().String() }

// opens reports whether the member's container can connect to a port at once.
func (m *member) opens(addr string, port uint16) bool {
	ctx, cancel := context.WithTimeout(m.t.Context(), 300*time.Millisecond)
	defer cancel()

	conn, err := m.container.DialContext(ctx, "tcp4", netip.AddrPortFrom(netip.MustParseAddr(addr), port).String())
	return err == nil && conn.Close() == nil
}

// requirePeerPorts checks whether the member's container reaches the peer port at some addresses.
func (m *member) requirePeerPorts(open bool, addrs ...string) {
	m.t.Helper()
	for _, addr := range addrs {
		waitFor(m.t, func() bool { return m.opens(addr, 80) })
		if open {
			waitFor(m.t, func() bool { return m.opens(addr, 6783) })
		} else {
			require.False(m.t, m.opens(addr, 6783), addr)
		}
	}
}

func TestWorkloadsCannotReachPeerPorts(t *testing.T) {
	t.Parallel()
	for mode, needs := range map[string][]lab.Feature{
		"bridge":         {lab.NFTables},
		"bridged_vxlan":  {lab.NFTables},
		"bridged_fastdp": {lab.NFTables, lab.OpenVSwitch},
		"fastdp":         {lab.NFTables, lab.OpenVSwitch},
	} {
		t.Run(mode, func(t *testing.T) {
			if mode != "bridged_vxlan" {
				labtest.Heavy(t)
			}
			if !labtest.RequireQuietKernel(t, needs...) {
				return
			}
			a, b := openCluster(t, mode)

			a.requirePeerPorts(false, "10.99.0.1", "10.99.0.2", a.overlayIP(), b.overlayIP())
			waitFor(t, func() bool { return a.opens(b.addr.Addr().String(), 6783) })

			for _, to := range []string{"10.99.0.2", a.overlayIP(), b.overlayIP()} {
				a.awaitTrace("--allow-workload-peers", a.addr.Addr().String(), to+":6783")
			}
			a.awaitTrace("answered after", a.addr.Addr().String(), b.addr.Addr().String()+":6783")

			// Without its own daemon and rules, the first host must still protect the second host.
			end(t, a.daemon, syscall.SIGTERM)
			nfttest.Run(t, a.Namespace, "delete table inet overweave-weave")
			a.requirePeerPorts(false, "10.99.0.2")
		})
	}
}

func TestPeerGuardComesAndGoes(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, _ := openCluster(t, "bridge")
	hosts := []string{"10.99.0.1", "10.99.0.2"}
	password := "--password-file=" + a.writeFile("password", randomPassword)

	base := a.peers
	restart := func(program string, flags ...string) {
		a.peers = append(flags, base...)
		a.run(program)
		a.awaitExposed() // the control socket opens before the node has started
	}
	for _, flags := range [][]string{{"--allow-workload-peers"}, {password}} {
		restart(weaverPath(t), flags...)
		a.requirePeerPorts(true, hosts...)

		restart(weaverPath(t), password, "--min-security=none")
		a.requirePeerPorts(false, hosts...)
	}

	restart(releasedWeaver(t))
	a.requirePeerPorts(true, hosts...)
	restart(weaverPath(t))
	a.requirePeerPorts(false, hosts...)

	// Weave Net would leave the guard in place for ever. Its daemon is missing, so the test listens instead.
	end(t, a.daemon, syscall.SIGTERM)
	a.downgrade()
	l, err := a.Listen("tcp4", ":6783")
	require.NoError(t, err)
	defer l.Close()
	a.requirePeerPorts(true, "10.99.0.1")
}

// The guard is on by default, so it must not make a host unhealthy that cannot have its nftables rules.
func TestPeerGuardWithoutNFTables(t *testing.T) {
	requireQemuTier(t)
	steps := runMachine(t, toolbox.DefaultKernel(), map[string][]byte{}, `
for name in nf_tables.ko 'nft_*.ko' openvswitch.ko; do find /lib/modules -name "$name" | xargs rm; done; depmod
launch --min-security none --expose --no-masquerade
step "attach" attach --default-route
gateway=$(nsenter -n$ns ip route | awk '/default/ { print $3 }')
step "host" nsenter -n$ns ping -c 1 -w 60 $gateway
step "peer port" nsenter -n$ns nc -w 5 $gateway 6783 < /dev/null
step "status" w status
`)

	expectStep(t, steps, "host", "0")
	expectStep(t, steps, "peer port", "1", "timed out")
	expectStep(t, steps, "status", "0", "Healthy")
	require.NotContains(t, steps["status"], "nftables")
}
