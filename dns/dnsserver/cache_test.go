package dnsserver

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func soaWith(ttl, minimum int) []dns.RR {
	return records(fmt.Sprintf("example.com. %d SOA ns.example.com. root.example.com. 1 2 3 4 %d", ttl, minimum))
}

// TestCacheLifetime checks for how long each kind of response is cached.
func TestCacheLifetime(t *testing.T) {
	const s = time.Second
	alias := records("www.example.com. 300 CNAME cdn.example.com.")
	subnet := &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, SourceScope: 24, Address: net.IP{10, 0, 0, 0}}
	for name, c := range map[string]struct {
		edit func(*dns.Msg)
		want time.Duration
	}{
		"address":          {func(*dns.Msg) {}, 30 * s},
		"long TTL":         {func(m *dns.Msg) { m.Answer[0].Header().Ttl = 86400 }, maxLifetime},
		"short alias":      {func(m *dns.Msg) { m.Answer = records("www.example.com. 5 CNAME a.", "a. 300 A 192.0.2.1") }, 5 * s},
		"short glue":       {func(m *dns.Msg) { m.Extra = append(m.Extra, records("ns. 3 A 192.0.2.2")...) }, 3 * s},
		"extended error":   {func(m *dns.Msg) { withOption(m, &dns.EDNS0_EDE{InfoCode: dns.ExtendedErrorCodeFiltered}) }, 30 * s},
		"NXDOMAIN":         {func(m *dns.Msg) { m.Rcode, m.Answer, m.Ns = dns.RcodeNameError, nil, soaWith(300, 7) }, 7 * s},
		"NODATA":           {func(m *dns.Msg) { m.Answer, m.Ns = nil, soaWith(6, 300) }, 6 * s},
		"long NODATA":      {func(m *dns.Msg) { m.Answer, m.Ns = nil, soaWith(300, 300) }, maxNegativeLifetime},
		"alias and NODATA": {func(m *dns.Msg) { m.Answer, m.Ns = alias, soaWith(300, 300) }, maxNegativeLifetime},

		"TTL 0":                {edit: func(m *dns.Msg) { m.Answer[0].Header().Ttl = 0 }},
		"TTL with the top bit": {edit: func(m *dns.Msg) { m.Answer[0].Header().Ttl = 1 << 31 }},
		"NXDOMAIN without SOA": {edit: func(m *dns.Msg) { m.Rcode, m.Answer = dns.RcodeNameError, nil }},
		"alias without SOA":    {edit: func(m *dns.Msg) { m.Answer = alias }},
		"referral":             {edit: func(m *dns.Msg) { m.Answer, m.Ns = nil, records("com. 300 NS ns.") }},
		"SERVFAIL":             {edit: func(m *dns.Msg) { m.Rcode, m.Ns = dns.RcodeServerFailure, soaWith(9, 9) }},
		"BADCOOKIE":            {edit: func(m *dns.Msg) { m.Rcode, m.Ns = dns.RcodeBadCookie, soaWith(9, 9) }},
		"truncated":            {edit: func(m *dns.Msg) { m.Truncated = true }},
		"other question":       {edit: func(m *dns.Msg) { m.Question[0].Name = "www.example.org." }},
		"other ID":             {edit: func(m *dns.Msg) { m.Id++ }},
		"no question":          {edit: func(m *dns.Msg) { m.Rcode, m.Question, m.Ns = dns.RcodeNameError, nil, soaWith(9, 9) }},
		"client subnet":        {edit: func(m *dns.Msg) { withOption(m, subnet) }},
		"too large for the client": {edit: func(m *dns.Msg) {
			for range 200 {
				m.Answer = append(m.Answer, m.Answer[0])
			}
			m.Compress = true
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, query := newCacheRig(t, Config{}), www().SetEdns0(ednsSize, false)
				r.respond = func(_ netip.AddrPort, _, response *dns.Msg) { c.edit(response) }
				require.True(t, r.forwards(query))
				if c.want > 0 {
					time.Sleep(c.want - time.Millisecond)
					require.False(t, r.forwards(query))
					time.Sleep(time.Millisecond)
				}
				require.True(t, r.forwards(query))
			})
		})
	}
}

// TestCachedResponse compares a cached response with the upstream's response.
func TestCachedResponse(t *testing.T) {
	for _, compress := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newCacheRig(t, Config{})
			r.respond = func(_ netip.AddrPort, _, m *dns.Msg) {
				m.Compress, m.Authoritative, m.AuthenticatedData, m.Ns = compress, true, true, records("com. 500 NS ns.")
			}
			want := r.ask(question("WWW.example.COM.", dns.TypeA).SetEdns0(ednsSize, true))
			time.Sleep(12500 * time.Millisecond)
			got := r.ask(question("www.EXAMPLE.com.", dns.TypeA).SetEdns0(ednsSize, true))
			want.Id, want.Authoritative, want.Question[0].Name = got.Id, false, "www.EXAMPLE.com."
			want.Answer, want.Ns = records("www.EXAMPLE.com. 18 A 192.0.2.1"), records("com. 488 NS ns.")
			require.Equal(t, want.String(), got.String())

			r.respond = func(_ netip.AddrPort, _, m *dns.Msg) {
				m.Rcode, m.Answer, m.Ns = dns.RcodeNameError, nil, soaWith(300, 10)
			}
			r.ask(www())
			time.Sleep(4 * time.Second)
			got = r.ask(www())
			require.Equal(t, dns.RcodeNameError, got.Rcode)
			require.EqualValues(t, 6, got.Ns[0].Header().Ttl)

			status := r.Status()
			require.Equal(t, []uint64{4, 2, 2}, []uint64{status.Queries, status.Forwarded, status.CacheHits})
		})
	}
}

func TestCacheShufflesAddresses(t *testing.T) {
	r := newCacheRig(t, Config{Shuffle: rand.New(rand.NewPCG(1, 2)).Shuffle})
	r.respond = func(_ netip.AddrPort, _, m *dns.Msg) {
		m.Compress, m.Answer = true, records("www.example.com. CNAME a.", "a. A 192.0.2.1", "a. A 192.0.2.2", "b. A 192.0.2.3")
	}
	orders := map[string]bool{}
	for range 20 {
		answer := r.ask(www()).Answer
		orders[fmt.Sprint(answer[0].(*dns.CNAME).Target, answer[1].(*dns.A).A, answer[2].(*dns.A).A, answer[3].(*dns.A).A)] = true
	}
	require.Equal(t, map[string]bool{"a.192.0.2.1 192.0.2.2 192.0.2.3": true, "a.192.0.2.2 192.0.2.1 192.0.2.3": true}, orders)
}

type groupedView struct {
	fixed
	group string
}

func (v groupedView) CacheGroup() string { return v.group }

// TestCacheSeparates changes one thing after the other. Each change needs an entry of its own.
func TestCacheSeparates(t *testing.T) {
	var view Zone
	r, query := newCacheRig(t, Config{View: func(netip.Addr) Zone { return view }}), www()
	for i, change := range []func(){
		func() {},
		func() { query.CheckingDisabled = true },
		func() { query.AuthenticatedData = true },
		func() { query.SetEdns0(512, false) },
		func() { query.IsEdns0().SetDo() },
		func() { query.IsEdns0().SetUDPSize(4096) },
		func() { withOption(query, cookie("0102030405060708")) },
		func() { r.network = "tcp" },
		func() { r.servers = []netip.AddrPort{upstreamB, upstreamA} },
		func() { view = groupedView{} },
		func() { view = groupedView{group: "shop"} },
		func() { view = fixed{} },
		func() { r.client = clientB },
	} {
		change()
		require.True(t, r.forwards(query), i)
		require.False(t, r.forwards(query), i)
	}
	view = groupedView{group: "shop"}
	require.False(t, r.forwards(query), "another client of the group has asked")
	query.Question[0].Qtype = dns.TypeAAAA
	require.True(t, r.forwards(query))
	r.servers = nil
	require.Equal(t, dns.RcodeServerFailure, r.ask(www()).Rcode)
}

func TestCacheIsBypassed(t *testing.T) {
	for name, edit := range map[string]func(*dns.Msg){
		"no recursion":   func(m *dns.Msg) { m.RecursionDesired = false },
		"class CHAOS":    func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS },
		"ANY":            func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeANY },
		"signed":         func(m *dns.Msg) { m.SetTsig("key.", dns.HmacSHA256, 300, 1) },
		"EDNS version 1": func(m *dns.Msg) { m.SetEdns0(ednsSize, false).IsEdns0().SetVersion(1) },
		"client subnet": func(m *dns.Msg) {
			withOption(m, &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IP{10, 0, 0, 0}})
		},
	} {
		r, query := newCacheRig(t, Config{}), www()
		r.respond = func(_ netip.AddrPort, _, m *dns.Msg) { m.Ns = soaWith(9, 9) }
		edit(query)
		r.ask(query)
		require.True(t, r.forwards(query), name)
	}
	for _, c := range []Config{{CacheSize: -1}, {Partial: true}, {Yield: func([]netip.Addr) bool { return true }}} {
		r := newCacheRig(t, c)
		r.ask(www())
		require.True(t, r.forwards(www()))
	}
}

// TestCacheWithCookies checks that a client gets a cookie exactly if the upstream supports cookies.
func TestCacheWithCookies(t *testing.T) {
	r := newCacheRig(t, Config{})
	require.True(t, r.forwards(withOption(www(), cookie("0101010101010101"))))
	require.False(t, r.forwards(withOption(www(), cookie("0202020202020202"))), "the upstream ignores cookies")

	r = newCacheRig(t, Config{})
	r.respond = func(_ netip.AddrPort, query, m *dns.Msg) { m.IsEdns0().Option = query.IsEdns0().Option }
	r.ask(www().SetEdns0(ednsSize, false))
	for _, own := range []string{"0101010101010101", "0202020202020202"} {
		options := r.ask(withOption(www(), cookie(own))).IsEdns0().Option
		require.Len(t, options, 1)
		require.Equal(t, own, options[0].String())
	}
}

func TestCacheRefusesOtherClients(t *testing.T) {
	r := newCacheRig(t, Config{Allow: []netip.Prefix{netip.PrefixFrom(clientA, 32)}})
	require.Len(t, r.ask(www()).Answer, 1)
	r.client = clientB
	require.Equal(t, dns.RcodeRefused, r.ask(www()).Rcode)
}

// TestCacheAfterFailover checks that a short failure of the first upstream does not hide its private zone.
func TestCacheAfterFailover(t *testing.T) {
	r := newCacheRig(t, Config{})
	r.servers = []netip.AddrPort{upstreamA, upstreamB}
	failing := true
	r.respond = func(upstream netip.AddrPort, _, m *dns.Msg) {
		if upstream == upstreamB {
			m.Rcode, m.Answer, m.Ns = dns.RcodeNameError, nil, soaWith(300, 300)
		} else if failing {
			m.Rcode = dns.RcodeServerFailure
		}
	}
	require.Equal(t, dns.RcodeNameError, r.ask(www()).Rcode)
	failing = false
	require.Equal(t, dns.RcodeSuccess, r.ask(www()).Rcode)
}

// TestConcurrentQueries sends a query while a query for the same name waits for its upstream.
func TestConcurrentQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, release := newCacheRig(t, Config{}), make(chan struct{})
		r.respond = func(upstream netip.AddrPort, query, _ *dns.Msg) {
			if upstream == upstreamA && query.Question[0].Name == "www.example.com." {
				<-release
			}
		}
		go r.ask(www())
		synctest.Wait()
		r.ask(question("WWW.example.com.", dns.TypeA))
		require.Zero(t, r.Status().CacheEntries, "only the first query may fill the entry")
		r.servers = []netip.AddrPort{upstreamB}
		require.True(t, r.forwards(www()), "it must not wait for the previous upstream")
		close(release)
		synctest.Wait()
		require.Equal(t, 2, r.Status().CacheEntries)
		require.Empty(t, r.cache.claimed)
	})
}

func TestCacheBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 20
		r := newCacheRig(t, Config{CacheSize: size})
		numbered := func(i int) *dns.Msg { return question(fmt.Sprintf("n%d.example.com.", i), dns.TypeA) }
		r.ask(www())
		for i := range 2 * size {
			r.ask(numbered(i))
			require.False(t, r.forwards(www()), "a busy name stays")
		}
		require.Equal(t, size, r.Status().CacheEntries)
		require.EqualValues(t, size+1, r.Status().CacheEvictions)

		r.network = "tcp"
		r.respond = func(_ netip.AddrPort, _, m *dns.Msg) { m.Extra = records("a. TXT " + strings.Repeat("x", 3000)) }
		for i := range size {
			r.ask(numbered(i))
			require.LessOrEqual(t, r.Status().CacheBytes, size*bytesPerEntry)
		}
		require.Equal(t, 3, r.Status().CacheEntries)

		time.Sleep(maxLifetime)
		evictions := r.Status().CacheEvictions
		r.ask(www())
		require.Equal(t, 1, r.Status().CacheEntries, "expired entries are removed")
		require.Equal(t, evictions, r.Status().CacheEvictions)
	})
}

// FuzzCache replays every cacheable response. No TTL may exceed the TTL that the upstream sent.
func FuzzCache(f *testing.F) {
	for _, compress := range []bool{false, true} {
		m := new(dns.Msg).SetReply(www()).SetEdns0(ednsSize, true)
		m.Compress, m.Ns = compress, soaWith(300, 60)
		m.Answer = records("www.example.com. 9 CNAME a.example.com.", "a.example.com. A 192.0.2.1", "a.example.com. A 192.0.2.2")
		raw, err := m.Pack()
		require.NoError(f, err)
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var ttls []string
		eachRecord(raw, func(rr record) { ttls = append(ttls, string(rr.ttl)) })
		msg := new(dns.Msg)
		if msg.Unpack(raw) != nil {
			return
		}
		response, lifetime := cacheable(result{raw: raw, msg: msg, rank: rankOf(msg)}, dns.TypeA)
		if lifetime == 0 {
			return
		}
		entry := cacheEntry{key: cacheKey{qtype: dns.TypeA}, response: response, stored: time.Unix(0, 0)}
		require.True(t, eachRecord(entry.replay(raw, entry.stored.Add(lifetime-1), rand.Shuffle), func(rr record) {
			require.LessOrEqual(t, string(rr.ttl), ttls[0])
			ttls = ttls[1:]
		}))
		require.Empty(t, ttls)
	})
}
