package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// secondaryState isolates all pods of the namespace shop. Another plugin provides the addresses of web and db.
// The argument is the address of the pod own.
const secondaryState = `
{kind: NetworkPolicy, metadata: {name: deny, namespace: shop}, spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}
---
{kind: Pod, metadata: {name: web, namespace: shop}, status: {podIP: 10.244.0.2}}
---
{kind: Pod, metadata: {name: db, namespace: shop}, status: {podIP: 10.244.0.3}}
---
{kind: Pod, metadata: {name: own, namespace: shop}, status: {podIP: %s}}
`

// TestSecondaryInterfaces attaches interfaces as Multus does, and checks which of them the flag exempts.
func TestSecondaryInterfaces(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const ownAddr = "10.32.9.9"
	h := newServer(t)
	flags := []string{"--expose", "--mode", "bridge", "--network-policies", h.writeFile("state.yaml", fmt.Sprintf(secondaryState, ownAddr))}
	daemon := h.start(append(flags, "--exempt-secondary-interfaces")...)
	r := h.runtime("second", "1.0.0", map[string]any{"defaultRoute": false})

	add := func(c *lab.Namespace, name, iface string, ips ...string) netip.Addr {
		rt := eth0(name, c.Path())
		rt.IfName = iface
		rt.Args = [][2]string{{"K8S_POD_NAMESPACE", "shop"}, {"K8S_POD_NAME", name}}
		rt.CapabilityArgs = map[string]any{"ips": ips}
		return netip.MustParseAddr(r.add(rt).IPs[0].Address.IP.String())
	}
	web, db, own := h.container("web"), h.container("db"), h.container("own")
	add(web, "web", "net1", "10.32.1.1/24")
	server := netip.AddrPortFrom(add(db, "db", "net1", "10.32.1.2/24"), 5000)
	add(own, "own", "eth0", ownAddr+"/24")
	add(own, "own", "net1", "10.32.1.3/24")

	in, err := db.ListenPacket("udp", server.String())
	require.NoError(t, err)
	defer in.Close()

	// arrives sends a datagram on a new flow. Unlike a TCP handshake, it needs no route back to a forged source.
	arrives := func(from *lab.Namespace, source string) bool {
		out, err := from.ListenPacket("udp", net.JoinHostPort(source, "0"))
		require.NoError(t, err)
		defer out.Close()
		_, err = out.WriteTo([]byte("hello"), net.UDPAddrFromAddrPort(server))
		require.NoError(t, err)

		require.NoError(t, in.SetReadDeadline(time.Now().Add(500*time.Millisecond)))
		_, sender, err := in.ReadFrom(make([]byte, 10))
		return err == nil && sender.String() == out.LocalAddr().String()
	}
	require.NoError(t, web.Do(func() error {
		_, err := device.AddAddress("net1", netip.MustParsePrefix("10.32.1.77/24"))
		return err
	}))

	check := func() {
		t.Helper()
		waitFor(t, func() bool { return arrives(web, "10.32.1.1") })
		require.False(t, arrives(web, "10.32.1.77"), "the spoof guard stays on")
		require.False(t, arrives(own, "10.32.1.3"), "the overlay is this pod's primary network")
		require.False(t, arrives(own, ownAddr))
	}
	check()

	end(t, daemon, syscall.SIGKILL)
	daemon = h.start(append(flags, "--exempt-secondary-interfaces")...)
	waitFor(t, func() bool { return h.report().Policies.Synced })
	check()

	end(t, daemon, syscall.SIGTERM)
	h.start(flags...)
	waitFor(t, func() bool { return !arrives(web, "10.32.1.1") })
}
