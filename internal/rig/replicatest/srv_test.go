package replicatest

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/hostresolver"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// serveSRV points the default resolver at a DNS server on loopback, which lists the given local ports.
func serveSRV(t *testing.T, ports []uint16) {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = socket.Close() })

	respond := func(w dns.ResponseWriter, query *dns.Msg) {
		response, q := new(dns.Msg).SetReply(query), query.Question[0]
		response.Authoritative = true
		header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET}
		switch {
		case q.Qtype == dns.TypeSRV:
			for _, port := range ports {
				response.Answer = append(response.Answer, &dns.SRV{Hdr: header, Port: port, Target: "host.test."})
			}
		case q.Qtype == dns.TypeA && q.Name == "host.test.":
			response.Answer = append(response.Answer, &dns.A{Hdr: header, A: net.IPv4(127, 0, 0, 1)})
		}
		_ = w.WriteMsg(response)
	}
	go func() { _ = dns.ActivateAndServe(nil, socket, dns.HandlerFunc(respond)) }()

	system := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = system })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.DialUDP("udp", nil, socket.LocalAddr().(*net.UDPAddr))
	}}
}

func TestSRVWithRealSockets(t *testing.T) {
	const service = "_mesh._tcp.replicas.test."
	var routers []*mesh.Router
	var ports []uint16
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		router, err := mesh.New(mesh.Config{Name: peer.Random(), Listener: l, Plaintext: true})
		require.NoError(t, err)
		routers = append(routers, router)
		ports = append(ports, l.Addr().(*net.TCPAddr).AddrPort().Port())
	}
	serveSRV(t, ports)

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, router := range routers {
		running.Go(func() { assert.NoError(t, router.Run(t.Context())) })
	}

	_, err := routers[0].JoinPeers(t.Context(), service)
	require.NoError(t, err)
	require.NoError(t, routers[0].WaitPeers(t.Context(), 2))
	require.Contains(t, hostresolver.LookupTarget(t.Context(), service, false), netip.MustParseAddr("127.0.0.1"))
}
