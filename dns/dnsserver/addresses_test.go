package dnsserver

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// A listZone gives every name the same addresses.
type listZone []netip.Addr

func (z listZone) Lookup(string) ([]netip.Addr, bool) { return slices.Clone(z), true }
func (listZone) Reverse(netip.Addr) (string, bool)    { return "", false }

func keepOrder(int, func(i, j int)) {}

// The reference is a response that is built without a limit, and then truncated.
func TestShortenedAnswerEqualsTruncatedAnswer(t *testing.T) {
	for _, size := range []int{1, 28, 29, 30, 31, 32, 33, 74, 75, 76, 77, 300} {
		var zone listZone
		for i, addr := range numberedAddrs(size) {
			zone = append(zone, netip.AddrFrom16([16]byte{0xfd, byte(i >> 8), byte(i)}), addr, addr)
		}
		a := answerer{zone: zone, domain: defaultDomain, shuffle: keepOrder}
		a.visible = func(_ string, addr netip.Addr) bool { return addr != zone[0] }

		for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeANY} {
			for _, query := range []*dns.Msg{question("w.weave.local.", kind), question("w.weave.local.", kind).SetEdns0(ednsSize, false)} {
				limit := sizeLimit(query, "udp")
				want := a.local(query, query.Question[0].Name, dns.MaxMsgSize)
				finish(query, want, limit)

				got, _ := a.answer(query, limit)
				require.Equal(t, packMessage(want), packMessage(got), "%d addresses, type %d, limit %d", size, kind, limit)
			}
		}
	}
}

func TestAnswerExaminesOnlyWhatFits(t *testing.T) {
	work := func(size int) (allocations float64, checks int) {
		a := answerer{zone: listZone(numberedAddrs(size)), domain: defaultDomain, shuffle: keepOrder}
		a.visible = func(string, netip.Addr) bool {
			checks++
			return true
		}
		query := question("web.weave.local.", dns.TypeA)
		allocations = testing.AllocsPerRun(10, func() { a.answer(query, dns.MinMsgSize) })
		return allocations, checks
	}

	smallAllocations, smallChecks := work(50)
	allocations, checks := work(500)
	require.Equal(t, smallChecks, checks)
	require.Less(t, allocations, smallAllocations+10)
}

func TestTruncatedAnswersRotateThroughVisibleAddresses(t *testing.T) {
	a := answerer{zone: listZone(numberedAddrs(200)), domain: defaultDomain}
	a.visible = func(_ string, addr netip.Addr) bool { return addr.As4()[3]%2 == 1 }

	// An address is in 29 % of the answers, so the chance of missing any is below one in 10^27.
	seen := map[byte]bool{}
	for range 200 {
		reply, _ := a.answer(question("web.weave.local.", dns.TypeA), dns.MinMsgSize)
		require.True(t, reply.Truncated)
		for _, rr := range reply.Answer {
			seen[rr.(*dns.A).A[3]] = true
		}
	}

	require.Len(t, seen, 100)
	for last := range seen {
		require.EqualValues(t, 1, last%2)
	}
}
