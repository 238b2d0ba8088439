package dnsserver

import (
	"net"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	names "github.com/overweave/overweave/dns"
)

// BenchmarkReply makes the answer to a query, without the network.
func BenchmarkReply(b *testing.B) {
	s, err := New(Config{Sockets: listenLoopback(b), Zone: newZone(b)})
	require.NoError(b, err)
	raw, err := question("one.weave.local.", dns.TypeA).Pack()
	require.NoError(b, err)
	b.ReportAllocs()
	for b.Loop() {
		if msg, _ := s.reply(raw, "udp", netip.Addr{}, false); msg == nil {
			b.Fatal("no answer")
		}
	}
}

// BenchmarkQuery is a whole query over loopback, one after the other.
func BenchmarkQuery(b *testing.B) {
	s := start(b, Config{})
	for _, c := range []struct{ name, question string }{{"one", "one.weave.local."}, {"many", "many.weave.local."}} {
		b.Run(c.name, func(b *testing.B) {
			conn, err := net.Dial("udp", s.sockets.Addr().String())
			require.NoError(b, err)
			defer conn.Close()
			raw, err := question(c.question, dns.TypeA).SetEdns0(maxDatagram, false).Pack()
			require.NoError(b, err)
			buf := make([]byte, maxDatagram)
			require.NoError(b, conn.SetDeadline(time.Now().Add(time.Minute)))
			b.ReportAllocs()
			for b.Loop() {
				if _, err := conn.Write(raw); err != nil {
					b.Fatal(err)
				}
				if _, err := conn.Read(buf); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkCachedReply answers a query from the cache, without the network.
func BenchmarkCachedReply(b *testing.B) {
	r := newCacheRig(b, Config{})
	query := question("www.example.com.", dns.TypeA)
	r.ask(query)
	raw, err := query.Pack()
	require.NoError(b, err)
	b.ReportAllocs()
	for b.Loop() {
		if msg, forward := r.reply(raw, r.network, r.client, false); msg == nil { // the entry has expired
			r.pass(b.Context(), forward)
		}
	}
}

// BenchmarkManyAddresses answers from a table with a name that has more addresses than fit into a datagram.
func BenchmarkManyAddresses(b *testing.B) {
	raw, err := question("web.weave.local.", dns.TypeA).Pack()
	require.NoError(b, err)

	for _, size := range []int{50, 500} {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			table, err := names.New(names.Config{})
			require.NoError(b, err)
			for i, addr := range numberedAddrs(size) {
				require.NoError(b, table.Register("web.weave.local", strconv.Itoa(i), addr))
			}

			s, err := New(Config{Sockets: listenLoopback(b), Zone: table})
			require.NoError(b, err)
			b.ReportAllocs()
			for b.Loop() {
				if msg, _ := s.reply(raw, "udp", netip.Addr{}, false); msg == nil {
					b.Fatal("no answer")
				}
			}
		})
	}
}

func numberedAddrs(n int) (addrs []netip.Addr) {
	for i := range n {
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 32, byte(i >> 8), byte(i)}))
	}
	return addrs
}
