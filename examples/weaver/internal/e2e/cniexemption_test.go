package e2e

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
)

// TestCNIExemptions checks who can exempt a container from the address guard.
func TestCNIExemptions(t *testing.T) {
	t.Parallel()
	h, _ := newNode(t)
	plain := h.runtime("pods", "1.1.0", nil)
	server := h.container("server")
	target := netip.MustParseAddr(plain.add(eth0("server", server.Path())).IPs[0].Address.IP.String())

	add := func(id string, config map[string]any, args ...[2]string) *lab.Namespace {
		c := h.container(id)
		rt := eth0(id, c.Path())
		rt.Args = args
		h.runtime("pods", "1.1.0", config).add(rt)
		requireReach(t, c, server, target)
		return c
	}

	floater := add("floater", map[string]any{"allowAddress": "10.33.0.1"})
	require.True(t, sendsFrom(t, floater, "10.33.0.1", server, target))
	require.False(t, sendsFrom(t, floater, "10.33.0.2", server, target))

	router := add("router", nil, [2]string{"WEAVE_ROUTER", "true"})
	require.True(t, sendsFrom(t, router, "10.33.0.3", server, target))

	annotated := add("annotated", map[string]any{"args": map[string]any{"cni": map[string]any{"router": true, "allowAddress": "10.33.0.4"}}})
	require.False(t, sendsFrom(t, annotated, "10.33.0.4", server, target))
}

// sendsFrom gives a namespace a further address, and reports whether a datagram from that address reaches the server.
// It sends another datagram from the namespace's own address, so that it need not wait for a timeout.
func sendsFrom(t *testing.T, from *lab.Namespace, source string, server *lab.Namespace, target netip.Addr) bool {
	t.Helper()
	require.NoError(t, from.Do(func() error {
		_, err := device.AddAddress("lo", netip.MustParsePrefix(source+"/32"))
		return err
	}))

	listener, err := server.ListenPacket("udp4", target.String()+":0")
	require.NoError(t, err)
	defer listener.Close()

	// The server's MAC address is known, so the datagrams leave in order.
	for _, local := range []string{source, ""} {
		conn, err := from.ListenPacket("udp4", local+":0")
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.WriteTo([]byte(local), listener.LocalAddr())
		require.NoError(t, err)
	}

	require.NoError(t, listener.SetReadDeadline(time.Now().Add(waitAtMost)))
	payload := make([]byte, 64)
	n, _, err := listener.ReadFrom(payload)
	require.NoError(t, err)
	return string(payload[:n]) == source
}
