package dnsserver

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func TestTCPAnswersOutOfOrder(t *testing.T) {
	release := make(chan bool)
	up := newUpstream(t, "127.0.0.1:0", after(release, saying(dns.RcodeSuccess, "192.0.2.1")))
	s := start(t, Config{Upstreams: upstreams(up.addr), ForwardTimeout: time.Hour})
	conn := sendQuery(t, "tcp", s.sockets, "slow.example.")
	for i := range maxPipelined + 5 {
		if i == maxPipelined-1 {
			require.NoError(t, conn.WriteMsg(question("one.weave.local.", dns.TypeA)))
		}
		require.NoError(t, conn.WriteMsg(question(fmt.Sprintf("slow%d.example.", i), dns.TypeA)))
	}
	require.NoError(t, conn.Conn.(*net.TCPConn).CloseWrite())
	response, err := conn.ReadMsg()
	require.NoError(t, err)
	require.Equal(t, "one.weave.local.", response.Question[0].Name)

	for range maxPipelined {
		<-up.seen
	}
	require.Eventually(t, func() bool { return s.Status().Queries >= maxPipelined+2 }, patience, time.Millisecond)
	require.Equal(t, maxPipelined, s.waiting.taken())
	close(release)
	for range 1 + maxPipelined + 5 {
		requireAnswer(t, conn)
	}
	_, err = conn.ReadMsg()
	require.ErrorIs(t, err, io.EOF)
}

func TestTCPConnectionsAreShared(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux all of 127.0.0.0/8 is this host")
	}
	const conns = 8
	s := start(t, Config{MaxConns: conns, Tenant: tenantByAddress})
	lookUp := func(network, workload byte) {
		source := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, network, workload, 1}), 0)
		conn, err := net.DialTCP("tcp", net.TCPAddrFromAddrPort(source), net.TCPAddrFromAddrPort(s.sockets.Addr()))
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		require.NoError(t, conn.SetDeadline(time.Now().Add(patience)))
		require.NoError(t, writeMessage(conn, pack(question("one.weave.local.", dns.TypeA))))
		requireAnswer(t, &dns.Conn{Conn: conn})
	}
	for workload := range byte(conns) {
		lookUp(1, workload)
	}
	for workload := range byte(conns / 2) {
		lookUp(2, workload)
	}
	require.Eventually(t, func() bool { return s.Status().Refused == conns/2 }, patience, time.Millisecond)
	require.Len(t, s.Overloads(), 1)
	require.Equal(t, "n1", s.Overloads()[0].Network)
}
