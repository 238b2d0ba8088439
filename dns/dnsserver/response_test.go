package dnsserver

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/dnsmsg"
)

const flagTruncated = 0x02 // in the third byte of the header

func truncated(raw []byte) []byte {
	raw[2] |= flagTruncated
	return raw
}

// headerOnly returns a response without a question.
func headerOnly(query *dns.Msg, rcode int) []byte {
	response := new(dns.Msg).SetRcode(query, rcode)
	response.Question = nil
	return pack(response)
}

// withoutEDNSSupport is an upstream that rejects every query with an OPT record.
func withoutEDNSSupport(reject func(*dns.Msg) []byte) func(*dns.Msg) []byte {
	return func(query *dns.Msg) []byte {
		if query.IsEdns0() != nil {
			return reject(query)
		}
		return pack(withAddresses(query, 1))
	}
}

// TestUnusualResponses checks what the client gets when a private upstream sends an unusual response, and
// the public upstream says NXDOMAIN. No response may cause a delay, or mark the private upstream as down.
func TestUnusualResponses(t *testing.T) {
	rcode := func(rcode int) func(*dns.Msg) []byte {
		return func(q *dns.Msg) []byte { return pack(new(dns.Msg).SetRcode(q, rcode)) }
	}
	extended := func(rcode int) func(*dns.Msg) []byte {
		return func(q *dns.Msg) []byte { return pack(new(dns.Msg).SetRcode(q, rcode).SetEdns0(ednsSize, false)) }
	}
	bareFormErr := func(q *dns.Msg) []byte { return headerOnly(q, dns.RcodeFormatError) }
	for name, c := range map[string]struct {
		respond        func(*dns.Msg) []byte
		rcode, records int
		truncated      bool
	}{
		"cut within a record":   {func(q *dns.Msg) []byte { return truncated(pack(withAddresses(q, 40))[:512]) }, 0, 29, true},
		"cut between records":   {func(q *dns.Msg) []byte { return truncated(pack(withAddresses(q, 40))[:33+16]) }, 0, 1, true},
		"cut after the header":  {func(q *dns.Msg) []byte { return truncated(pack(withAddresses(q, 40))[:headerSize]) }, 0, 0, true},
		"cut without the flag":  {func(q *dns.Msg) []byte { return pack(withAddresses(q, 40))[:512] }, 0, 29, true},
		"TC without a question": {func(q *dns.Msg) []byte { return truncated(headerOnly(q, 0)) }, 0, 0, true},
		"too long for client":   {func(q *dns.Msg) []byte { return pack(withAddresses(q, 100)) }, 0, 74, true},
		"too long for buffer":   {func(q *dns.Msg) []byte { return pack(withAddresses(q, 300)) }, 0, 74, true},

		"FORMERR to EDNS":      {withoutEDNSSupport(rcode(dns.RcodeFormatError)), 0, 1, false},
		"bare FORMERR to EDNS": {withoutEDNSSupport(bareFormErr), 0, 1, false},
		"NOTIMP to EDNS":       {withoutEDNSSupport(rcode(dns.RcodeNotImplemented)), 0, 1, false},
		"BADVERS":              {extended(dns.RcodeBadVers), dns.RcodeBadVers, 0, false},
		"BADCOOKIE":            {extended(dns.RcodeBadCookie), dns.RcodeBadCookie, 0, false},

		"FORMERR with EDNS": {extended(dns.RcodeFormatError), dns.RcodeNameError, 0, false},
		"NOTIMP":            {rcode(dns.RcodeNotImplemented), dns.RcodeNameError, 0, false},
		"REFUSED":           {rcode(dns.RcodeRefused), dns.RcodeNameError, 0, false},
		"bare REFUSED":      {func(q *dns.Msg) []byte { return headerOnly(q, dns.RcodeRefused) }, dns.RcodeNameError, 0, false},
		"referral": {func(q *dns.Msg) []byte {
			response := withAddresses(q, 0)
			response.Ns = records(". NS a.root-servers.net.")
			return pack(response)
		}, dns.RcodeNameError, 0, false},
		"invalid data in a record": {func(q *dns.Msg) []byte {
			response := withAddresses(q, 1)
			response.Answer = append(response.Answer, &dns.RFC3597{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeAAAA}, Rdata: "00"})
			return pack(response)
		}, 0, 2, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newSimRig(t, Config{CacheSize: -1}, func(_ string, query *dns.Msg) []byte { return c.respond(query) })
				began := time.Now()
				for range maxMisses + 1 {
					response := r.ask(clientA, "udp", www().SetEdns0(ednsSize, false))
					require.Equal(t, c.rcode, response.Rcode)
					require.Equal(t, c.truncated, response.Truncated)
					require.Len(t, response.Answer, c.records)
				}
				require.Zero(t, time.Since(began))
				require.Empty(t, r.forward.health.suspects)
			})
		})
	}
}

// TestOversizedDatagram sends a response that exceeds the buffer through real sockets.
func TestOversizedDatagram(t *testing.T) {
	up := newUpstream(t, "127.0.0.1:0", func(raw []byte) [][]byte {
		query, _ := dnsmsg.Unpack(raw)
		return [][]byte{pack(withAddresses(query, 300))}
	})
	s := start(t, Config{Upstreams: upstreams(up.addr)})
	require.True(t, send(t, "udp", s.sockets.Addr(), www().SetEdns0(dns.MaxMsgSize, false)).Truncated)
	require.Len(t, send(t, "tcp", s.sockets.Addr(), www()).Answer, 300)
}

func TestResponseWithoutQuestion(t *testing.T) {
	query := www().SetEdns0(ednsSize, false)
	parse := func(raw []byte) result { return parseResponse(raw, "udp", [2]byte(raw), query) }
	for _, rcode := range []int{dns.RcodeFormatError, dns.RcodeServerFailure, dns.RcodeNotImplemented, dns.RcodeRefused} {
		var response dns.Msg
		require.NoError(t, response.Unpack(parse(headerOnly(query, rcode)).raw))
		require.Equal(t, query.Question, response.Question, "clients discard a response without it")
		require.Equal(t, rcode, response.Rcode)
		require.Nil(t, response.IsEdns0())
	}
	for _, rcode := range []int{dns.RcodeSuccess, dns.RcodeNameError} {
		require.ErrorIs(t, parse(headerOnly(query, rcode)).err, errMismatch)
	}
	forged := withAddresses(query, 1)
	forged.Question, forged.Truncated = nil, true
	require.Empty(t, parse(pack(forged)).msg.Answer)
}

func TestMissingAdditionalRecords(t *testing.T) {
	query := www()
	raw := pack(withAddresses(query, 1))
	raw[headerSize-1] = 1 // ARCOUNT
	for _, network := range []string{"udp", "tcp"} {
		require.Equal(t, raw, parseResponse(raw, network, [2]byte(raw), query).raw)
	}
}

func TestTwoOPTRecords(t *testing.T) {
	s := newServer(t, Config{})
	raw := s.Answer(pack(www().SetEdns0(ednsSize, false).SetEdns0(ednsSize, false)), "udp", netip.Addr{})
	response, _ := dnsmsg.Unpack(raw)
	require.Equal(t, dns.RcodeFormatError, response.Rcode)
}

func sampleResponse() *dns.Msg {
	response := withOption(withAddresses(www(), 40), cookie("0102030405060708"))
	response.Ns = soaWith(9, 9)
	response.Id = 1
	return response
}

// checkResponse checks that whatever is accepted can be relayed, cached, and matched by the client.
func checkResponse(t *testing.T, raw []byte) result {
	e := &exchange{network: "udp", query: www().SetEdns0(dns.MinMsgSize, false)}
	r := parseResponse(raw, "udp", [2]byte{0, 1}, e.query)
	if r.err != nil {
		return r
	}
	cacheable(r, dns.TypeA)
	signed := r.msg.IsTsig() != nil
	if relayed, err := e.relay(r); err == nil {
		response, complete := dnsmsg.Unpack(relayed)
		require.True(t, complete)
		require.True(t, sameQuestion(e.query.Question[0], response.Question[0]))
		require.True(t, signed || len(relayed) <= dns.MinMsgSize)
	}
	return r
}

func TestDamagedResponses(t *testing.T) {
	whole := pack(sampleResponse())
	for size := headerSize; size < len(whole); size++ {
		r := checkResponse(t, truncated(pack(sampleResponse())[:size]))
		require.NoError(t, r.err, size)
		require.True(t, r.msg.Truncated, size)
		require.NotNil(t, r.msg.IsEdns0(), size)
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		raw := pack(sampleResponse())
		for range 3 {
			raw[random.IntN(len(raw))] = byte(random.Uint32())
		}
		checkResponse(t, raw)
	}
}

func FuzzResponse(f *testing.F) {
	f.Add(pack(sampleResponse()))
	f.Add(truncated(pack(sampleResponse())[:100]))
	f.Add(headerOnly(sampleResponse(), dns.RcodeFormatError))
	for _, rtype := range []uint16{dns.TypeOPT, dns.TypeTSIG} {
		response := sampleResponse()
		response.Extra = append(response.Extra, &dns.RFC3597{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeNULL}, Rdata: "ff"})
		raw := pack(response)
		raw[len(raw)-recordHeaderSize] = byte(rtype)
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) { checkResponse(t, raw) })
}
