package hostnet_test

import (
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A site is a gateway between one container and a machine on its LAN, 198.51.100.5.
type site struct {
	*hostnet.Host
	stop      func()
	container tenant
	lan       *lab.Namespace
	machine   net.PacketConn
	route     hostnet.Route
}

var gatewayConfig = hostnet.Config{Networks: allNetworks, IPv6: true}

// forEachSite runs a test for the default network and for a named network.
func forEachSite(t *testing.T, test func(*testing.T, *site)) {
	for name, n := range map[string]string{"default": "32", "named": "33"} {
		t.Run(name, func(t *testing.T) {
			s := &site{lan: addNetwork(t, "lan", "198.51.100.1/24", "198.51.100.5/24")}
			s.Host, s.stop = start(t, gatewayConfig)
			enableForwarding(t)
			s.container = newTenant(t, s.Host, "web", n, "2")
			s.route = hostnet.Route{Prefix: prefixes("198.51.100.0/24")[0], Members: prefixes("10." + n + ".0.0/24")[0], Gateway: true}
			if name == "named" {
				s.route.Network = s.route.Members
			}
			var err error
			s.machine, err = s.lan.ListenPacket("udp", ":7000")
			require.NoError(t, err)
			defer s.machine.Close()
			test(t, s)
		})
	}
}

// setRoute makes the host a gateway for the site's route, after edit has changed a copy of that route.
func (s *site) setRoute(t *testing.T, edit func(*hostnet.Route)) {
	route := s.route
	edit(&route)
	require.NoError(t, s.Expose(hostnet.Exposure{Addresses: prefixes("10.32.0.1/24"), Routes: []hostnet.Route{route}}))
}

// deliver sends a datagram to port 7000 of an address, and returns the source address that the receiver sees.
// It returns "" if nothing arrives.
func deliver(t *testing.T, from, to net.PacketConn, addr string) string {
	text, buf := time.Now().String(), make([]byte, 100)
	_, err := from.WriteTo([]byte(text), &net.UDPAddr{IP: net.ParseIP(addr), Port: 7000})
	require.NoError(t, err)
	for require.NoError(t, to.SetReadDeadline(time.Now().Add(200*time.Millisecond))); ; {
		n, source, err := to.ReadFrom(buf)
		if err != nil {
			return ""
		}
		if string(buf[:n]) == text {
			return source.(*net.UDPAddr).IP.String()
		}
	}
}

func (s *site) outbound(t *testing.T) string {
	return deliver(t, s.container.conn, s.machine, "198.51.100.5")
}
func (s *site) inbound(t *testing.T) string {
	return deliver(t, s.machine, s.container.conn, s.container.addr)
}

func routed(r *hostnet.Route) { r.NoMasquerade = true }

// reload stops the Host, and replaces its rules with another firewall. It calls during, and starts the Host again.
func (s *site) reload(t *testing.T, firewall string, during func()) {
	s.stop()
	nfttest.Run(t, nil, "flush ruleset\n"+firewall)
	during()
	s.restart(t)
}

func (s *site) restart(t *testing.T) {
	c := gatewayConfig
	c.Attached = []hostnet.Attachment{{Port: "web", Network: s.route.Network}}
	s.Host, s.stop = start(t, c, func(h *hostnet.Host) { s.Host = h; s.setRoute(t, routed) })
}

func TestFlowThatGotInEnds(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	forEachSite(t, func(t *testing.T, s *site) {
		s.setRoute(t, routed)
		require.Empty(t, s.inbound(t))
		s.reload(t, "table inet stateful { chain input { type filter hook input priority 0; ct state established accept; }; }", func() {
			eventually(t, "the LAN gets in", func() bool { return s.inbound(t) != "" && s.outbound(t) != "" })
		})
		defer nfttest.Run(t, nil, "delete table inet stateful")
		require.Empty(t, s.inbound(t))
		eventually(t, "the replies stop", func() bool { return s.outbound(t) == "" })
		require.Empty(t, s.inbound(t), "the server has reopened the flow")

		s.setRoute(t, func(r *hostnet.Route) { r.NoMasquerade, r.Inbound = true, true })
		eventually(t, "the replies resume when the flow is allowed", func() bool { return s.outbound(t) != "" })
	})
}

// Without any rule, conntrack does not see the connection at all. The container's next segment must not make
// conntrack take the container for the client.
func TestServerCannotReviveAnUntrackedConnection(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	forEachSite(t, func(t *testing.T, s *site) {
		s.setRoute(t, routed)
		ln, err := s.container.Listen("tcp", ":5432")
		require.NoError(t, err)
		defer ln.Close()
		var client net.Conn
		s.reload(t, "", func() {
			client, err = s.lan.DialContext(t.Context(), "tcp", s.container.addr+":5432")
			require.NoError(t, err)
		})
		defer client.Close()
		server, err := ln.Accept()
		require.NoError(t, err)
		defer server.Close()
		_, err = server.Write([]byte("secret"))
		require.NoError(t, err)
		require.NoError(t, server.SetReadDeadline(time.Now().Add(30*time.Second)))
		_, err = server.Read(make([]byte, 10))
		require.ErrorIs(t, err, syscall.ECONNRESET)
		listen(t, s.lan, ":80")
		require.True(t, connects(s.container.Namespace, "198.51.100.5:80"), "the route itself works")
	})
}

// A gateway whose rules were never missing takes over any connection from another gateway, whatever its ports.
func TestGatewayTakesOverConnections(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	forEachSite(t, func(t *testing.T, s *site) {
		s.setRoute(t, routed)
		s.stop()
		s.restart(t)
		ln, err := s.lan.Listen("tcp", ":50051")
		require.NoError(t, err)
		defer ln.Close()
		var client net.Conn
		require.NoError(t, s.container.Do(func() (err error) {
			client, err = (&net.Dialer{LocalAddr: &net.TCPAddr{Port: 20000}}).DialContext(t.Context(), "tcp", "198.51.100.5:50051")
			return err
		}))
		defer client.Close()
		server, err := ln.Accept()
		require.NoError(t, err)
		defer server.Close()
		require.NoError(t, netlink.ConntrackTableFlush(netlink.ConntrackTable))
		_, err = client.Write([]byte("x"))
		require.NoError(t, err)
		require.NoError(t, server.SetReadDeadline(time.Now().Add(30*time.Second)))
		_, err = server.Read(make([]byte, 1))
		require.NoError(t, err)
	})
}

func TestFlowsFollowTheRoute(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	forEachSite(t, func(t *testing.T, s *site) {
		s.setRoute(t, func(*hostnet.Route) {})
		eventually(t, "masqueraded", func() bool { return s.outbound(t) == "198.51.100.1" })
		ln, err := s.lan.Listen("tcp", ":80")
		require.NoError(t, err)
		defer ln.Close()
		client, err := s.container.DialContext(t.Context(), "tcp", "198.51.100.5:80")
		require.NoError(t, err)
		defer client.Close()
		server, err := ln.Accept()
		require.NoError(t, err)
		defer server.Close()

		s.setRoute(t, routed)
		eventually(t, "the stale translation ends", func() bool { return s.outbound(t) == s.container.addr })
		_, err = client.Write([]byte("x"))
		require.NoError(t, err)
		require.NoError(t, server.SetReadDeadline(time.Now().Add(30*time.Second)))
		_, err = server.Read(make([]byte, 1))
		require.NoError(t, err, "an established connection keeps its translation")

		s.setRoute(t, func(*hostnet.Route) {})
		eventually(t, "the untranslated flow ends", func() bool { return s.outbound(t) == "198.51.100.1" })
		replies := func() bool { return strings.HasPrefix(deliver(t, s.machine, s.container.conn, "198.51.100.1"), "198.") }
		require.True(t, replies())

		// A gateway forwards for its own containers in any case, so this container must pass for another host's.
		(*host.Host)(s.Host).Firewall().SetWorkload("web", firewall.Workload{})
		s.setRoute(t, func(r *hostnet.Route) { r.Prefix = netip.MustParsePrefix("192.0.2.0/24") })
		require.Empty(t, s.outbound(t))
		eventually(t, "the replies stop with the route", func() bool { return !replies() })
	})
}

// The first review of the connections comes only after both changes, because the Host is not running yet.
func TestBriefMasqueradingEnds(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	forEachSite(t, func(t *testing.T, s *site) {
		s.stop()
		c := gatewayConfig
		c.Attached = []hostnet.Attachment{{Port: "web", Network: s.route.Network}}
		start(t, c, func(h *hostnet.Host) {
			s.Host = h
			s.setRoute(t, func(*hostnet.Route) {})
			eventually(t, "masqueraded", func() bool { return s.outbound(t) == "198.51.100.1" })
			s.setRoute(t, routed)
		})
		eventually(t, "the stale translation ends", func() bool { return s.outbound(t) == s.container.addr })
	})
}
