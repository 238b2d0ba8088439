package nodetest_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// This file has the models for TestCachedAnswersAreOpen: the names on the internet, and a workload's cache.

func oneOf[T any](random *rand.Rand, list ...T) T { return list[random.IntN(len(list))] }

// modelNames are the names that exist or are missing in a zoneModel: four domains, and three names in each.
var modelNames = func() (names []string) {
	for i := range 4 {
		for _, label := range []string{"", "a.", "b.", "c."} {
			names = append(names, fmt.Sprintf("%sd%d.test.", label, i))
		}
	}
	return names
}()

const modelProtected = "169.254.7.7"

// modelAddrs are the addresses in a zoneModel. No answer opens the first address.
var modelAddrs = func() []string {
	addrs := []string{modelProtected}
	for i := range 12 {
		addrs = append(addrs, fmt.Sprint("203.0.113.", i+1), fmt.Sprint("2001:db8::", i+1))
	}
	return addrs
}()

func mustRR(format string, args ...any) dns.RR {
	rr, err := dns.NewRR(fmt.Sprintf(format, args...))
	if err != nil {
		panic(err)
	}
	return rr
}

func addressRR(name string, ttl int, addr string) dns.RR {
	if strings.Contains(addr, ":") {
		return mustRR("%s %d AAAA %s", name, ttl, addr)
	}
	return mustRR("%s %d A %s", name, ttl, addr)
}

func domainOf(name string) string { return name[len(name)-len("d0.test."):] }

// A zoneModel is a recursive name server. It holds the records of each name.
type zoneModel map[string][]dns.RR

// change gives one of modelNames new records. Aliases lead only to later names, so they form no loops.
func (z zoneModel) change(random *rand.Rand, i int) {
	name, later := modelNames[i], modelNames[i+1:]
	ttl := func() int { return oneOf(random, 0, 5, 90, 300, 900) }
	z[name] = nil
	switch kind := random.IntN(10); {
	case len(later) > 4 && name == domainOf(name) && kind < 3:
		z[name] = []dns.RR{mustRR("%s %d DNAME %s", name, ttl(), domainOf(oneOf(random, later[4:]...)))}
	case len(later) > 0 && name != domainOf(name) && kind < 5:
		z[name] = []dns.RR{mustRR("%s %d CNAME %s", name, ttl(), oneOf(random, later...))}
		return
	case name != domainOf(name) && kind == 5:
		return
	}
	for range 2 {
		z[name] = append(z[name], addressRR(name, ttl(), oneOf(random, modelAddrs...)))
	}
	if len(later) > 0 {
		data := oneOf(random, "MX 1 %s", "HTTPS 0 %s", "HTTPS 1 %s ipv4hint=203.0.113.1", "HTTPS 1 .%.0s alpn=h2 ipv4hint=203.0.113.2 ipv6hint=2001:db8::2")
		z[name] = append(z[name], mustRR("%s %d "+data, name, ttl(), oneOf(random, later...)))
	}
}

func ofType(records []dns.RR, rtype uint16) []dns.RR {
	return slices.DeleteFunc(slices.Clone(records), func(rr dns.RR) bool { return rr.Header().Rrtype != rtype })
}

func (z zoneModel) respond(name string, qtype uint16) *dns.Msg {
	m := new(dns.Msg).SetQuestion(name, qtype)
	m.Response, m.Compress = true, true
	for {
		alias := ofType(z[name], dns.TypeCNAME)
		if subtree := ofType(z[domainOf(name)], dns.TypeDNAME); len(subtree) > 0 && name != domainOf(name) {
			m.Answer = append(m.Answer, subtree...)
			alias = []dns.RR{mustRR("%s %d CNAME %s", name, subtree[0].Header().Ttl, targetsOf(subtree[0], name)[0])}
		}
		m.Answer = append(m.Answer, alias...)
		if len(alias) == 0 {
			break
		}
		if qtype == dns.TypeCNAME {
			return m
		}
		name = alias[0].(*dns.CNAME).Target
	}
	found := ofType(z[name], qtype)
	m.Answer = append(m.Answer, found...)
	if len(found) == 0 {
		m.Ns = []dns.RR{mustRR("%s 600 SOA ns. admin. 1 1 1 1 600", domainOf(name))}
	}
	if len(z[name]) == 0 {
		m.Rcode = dns.RcodeNameError
	}
	for _, rr := range ofType(found, dns.TypeMX) {
		m.Extra = ofType(z[rr.(*dns.MX).Mx], dns.TypeA)
	}
	return m
}

// targetsOf returns the names to which a record sends a client that wants to connect to name.
func targetsOf(rr dns.RR, name string) []string {
	owner := rr.Header().Name
	switch rr := rr.(type) {
	case *dns.CNAME:
		if owner == name {
			return []string{rr.Target}
		}
	case *dns.DNAME:
		if label, below := strings.CutSuffix(name, "."+owner); below {
			return []string{label + "." + rr.Target}
		}
	case *dns.HTTPS:
		if owner == name && rr.Target != "." {
			return []string{rr.Target}
		}
	}
	return nil
}

// addressesIn returns the addresses in a record, including hints.
func addressesIn(rr dns.RR) (addrs []netip.Addr) {
	for _, field := range strings.Fields(rr.String()) {
		_, value, _ := strings.Cut(field, "=")
		if addr, err := netip.ParseAddr(field); err == nil {
			addrs = append(addrs, addr)
		} else if addr, err := netip.ParseAddr(strings.Trim(value, `"`)); err == nil {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// A cacheModel holds everything that any correct cache may hold. It keeps each record apart from the others, whatever
// its section, and never replaces a record before it expires.
type cacheModel struct {
	atLeast time.Duration // how long a record is kept if its TTL is shorter
	records []cachedRR
}

type cachedRR struct {
	dns.RR
	addrs   []netip.Addr
	expires time.Time
}

func (c *cacheModel) add(m *dns.Msg) {
	c.records = slices.DeleteFunc(c.records, func(r cachedRR) bool { return !r.expires.After(time.Now()) })
	for _, rr := range slices.Concat(m.Answer, m.Extra) {
		lifetime := max(time.Duration(rr.Header().Ttl)*time.Second, c.atLeast)
		c.records = append(c.records, cachedRR{rr, addressesIn(rr), time.Now().Add(lifetime)})
	}
}

// follow returns the names that the cache may ask for when it resolves the given names, and the addresses that it
// may return for them without asking.
func (c *cacheModel) follow(names []string) (asked []string, addrs []netip.Addr) {
	asked = slices.Clone(names)
	for i := 0; i < len(asked); i++ {
		for _, r := range c.records {
			if !r.expires.After(time.Now()) {
				continue
			}
			if r.Header().Name == asked[i] {
				addrs = append(addrs, r.addrs...)
			}
			for _, target := range targetsOf(r.RR, asked[i]) {
				if !slices.Contains(asked, target) {
					asked = append(asked, target)
				}
			}
		}
	}
	return asked, addrs
}
