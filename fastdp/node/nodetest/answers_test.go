package nodetest_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A sandbox is the only workload of a simulated host. It starts without lists.
type sandbox struct {
	*testing.T
	node.Workload
	hosts  *nodetest.Network
	config node.Config
	node   *node.Node
}

func newSandbox(t *testing.T, c node.Config) *sandbox {
	c.Password, c.IPv6, c.Dir = "secret", true, t.TempDir()
	s := &sandbox{T: t, hosts: nodetest.NewNetwork(t, 0), config: c}
	s.join()
	s.attach()
	return s
}

func (s *sandbox) join() {
	var err error
	s.node, err = s.hosts.Host("a").Join(s.Context(), s.config)
	require.NoError(s, err)
}

func (s *sandbox) attach() {
	s.hosts.Host("a").AddNetNS("job")
	var err error
	s.Workload, err = s.node.Attach(s.Context(), node.Request{ID: "job", NetNS: "job"})
	require.NoError(s, err)
}

func (s *sandbox) restart() {
	require.NoError(s, s.node.Close())
	s.join()
}

// crash restarts the node with the files that it had written before it was told to stop.
func (s *sandbox) crash() {
	synctest.Wait()
	saved := s.TempDir()
	require.NoError(s, os.CopyFS(saved, os.DirFS(s.config.Dir)))
	s.hosts.Host("a").Crash()
	s.config.Dir = saved
	s.join()
}

func (s *sandbox) restrict(text string) {
	list := mustParse(s.T, text)
	require.NoError(s, s.node.Update(s.Context(), "job", func(w *node.Workload) error { w.AllowTo = list; return nil }))
}

// connection returns a TCP connection from the sandbox to an address.
func (s *sandbox) connection(to netip.Addr, port uint16) allow.Connection {
	i := slices.IndexFunc(s.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() == to.Is4() })
	return allow.Connection{Source: s.Addresses[i].Addr(), Destination: to, Protocol: allow.TCP, Port: port}
}

func (s *sandbox) reaches(to netip.Addr, port uint16) bool {
	return !s.hosts.Decide(s.connection(to, port)).Denied
}

func (s *sandbox) screen(name string) screen.Verdict {
	return s.hosts.Host("a").Screener()(screen.Query{Client: s.Addresses[0].Addr(), Name: name, Text: name})
}

// receive returns an upstream's response as the sandbox gets it.
func (s *sandbox) receive(v screen.Verdict, response *dns.Msg) *dns.Msg {
	raw, err := response.Pack()
	require.NoError(s, err)
	raw, err = v.Apply(raw, response.Question[0].Name, dns.MaxMsgSize)
	require.NoError(s, err)
	received := new(dns.Msg)
	require.NoError(s, received.Unpack(raw))
	return received
}

// resolve gives a name addresses, and has the sandbox look it up.
func (s *sandbox) resolve(name string, ttl time.Duration, addrs ...netip.Addr) []netip.Addr {
	s.hosts.SetOutsideName(name, ttl, addrs...)
	return s.hosts.Host("a").Resolve(s.Workload, name)
}

// manyAddrs returns count addresses that the models do not use.
func manyAddrs(first, count int) (addrs []netip.Addr) {
	for i := first; i < first+count; i++ {
		addrs = append(addrs, netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))
	}
	return addrs
}

// TestCachedAnswersAreOpen tests the rule for outside names: for a name that the current list allows, whatever a correct
// cache may still hold from the resolver is open. It also tests the converse, that nothing else is open or resolves.
func TestCachedAnswersAreOpen(t *testing.T) {
	for seed := range labtest.Size[uint64](t, 2, 12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newCacheSimulation(t, seed)
				for range 120 {
					s.step()
					s.check()
				}
				require.Positive(t, s.opened)
			})
		})
	}
}

type cacheSimulation struct {
	*sandbox
	random  *rand.Rand
	zone    zoneModel
	cache   cacheModel
	allowed map[uint16][]string // the names of each port in the list; nil without a list
	flooded int
	opened  int // the cached addresses that check has found open under a list
	history []string
}

func newCacheSimulation(t *testing.T, seed uint64) *cacheSimulation {
	s := &cacheSimulation{random: rand.New(rand.NewPCG(seed, 90)), zone: zoneModel{}}
	s.cache.atLeast = oneOf(s.random, time.Second, time.Minute, 2*time.Minute)
	s.sandbox = newSandbox(t, node.Config{Tune: func(c *node.Settings) { c.MinAnswerLifetime = s.cache.atLeast }})
	for i := range modelNames {
		s.zone.change(s.random, i)
	}
	if seed%2 == 1 { // the table is full from the start
		s.resolve("many.example", 24*time.Hour, manyAddrs(0, 1024)...)
	}
	return s
}

func (s *cacheSimulation) note(args ...any) { s.history = append(s.history, fmt.Sprintln(args...)) }

func (s *cacheSimulation) step() {
	switch kind := s.random.IntN(40); {
	case kind < 4:
		s.changeList()
	case kind < 9:
		pause := oneOf(s.random, time.Second, 5*time.Second, 30*time.Second, 85*time.Second)
		s.note("sleep", pause)
		time.Sleep(pause)
	case kind < 11:
		s.zone.change(s.random, s.random.IntN(len(modelNames)))
	case kind == 11:
		s.note("restart")
		s.restart()
	case kind == 12: // answers that have expired must make room before the valid answers do
		s.note("flood")
		s.flooded += 400
		s.resolve("flood.example", 0, manyAddrs(1024+s.flooded, 400)...)
		time.Sleep(s.cache.atLeast)
	default:
		s.query()
	}
}

func (s *cacheSimulation) changeList() {
	rules := []string{"any"}
	s.allowed = nil
	if s.random.IntN(3) > 0 {
		rules, s.allowed = []string{"flood.example:1"}, map[uint16][]string{}
		for range 1 + s.random.IntN(4) {
			name, port := oneOf(s.random, modelNames...), oneOf[uint16](s.random, 80, 443)
			names := []string{name}
			if s.random.IntN(3) == 0 {
				domain := domainOf(name)
				name, names = "*."+domain, []string{"a." + domain, "b." + domain, "c." + domain}
			}
			rules, s.allowed[port] = append(rules, fmt.Sprint(name, ":", port)), append(s.allowed[port], names...)
		}
	}
	s.note("list", rules)
	s.restrict(strings.Join(rules, ","))
}

// query sends one query, preferably for a name that the cache needs. The list may change before the response arrives.
func (s *cacheSimulation) query() {
	name := oneOf(s.random, modelNames...)
	if needed, _ := s.cache.follow(slices.Concat(s.allowed[80], s.allowed[443])); len(needed) > 0 {
		name = oneOf(s.random, needed...)
	}
	verdict := s.screen(name)
	require.False(s, verdict.Denied, "%s\n%s", name, s.history)
	if s.random.IntN(20) == 0 {
		s.changeList()
	}
	sent := s.zone.respond(name, oneOf(s.random, dns.TypeA, dns.TypeA, dns.TypeAAAA, dns.TypeHTTPS, dns.TypeMX, dns.TypeCNAME))
	s.random.Shuffle(len(sent.Answer), func(i, j int) { sent.Answer[i], sent.Answer[j] = sent.Answer[j], sent.Answer[i] })
	received := s.receive(verdict, sent)
	s.note("response", received.Question, received.Answer, received.Extra)
	s.cache.add(received)

	require.Equal(s, sent.Rcode, received.Rcode)
	require.Len(s, received.Ns, len(sent.Ns), "a negative response keeps its SOA record")
	if !verdict.Restricted {
		require.Equal(s, sent.String(), received.String())
	} else if qtype := sent.Question[0].Qtype; qtype != dns.TypeCNAME {
		require.Len(s, received.Answer, len(ofType(sent.Answer, qtype)), "%s", sent)
	}
}

func (s *cacheSimulation) check() {
	if s.allowed == nil {
		return
	}
	var needed []string
	for _, port := range []uint16{80, 443} {
		asked, held := s.cache.follow(s.allowed[port])
		needed = append(needed, asked...)
		for _, text := range modelAddrs {
			addr := netip.MustParseAddr(text)
			want := slices.Contains(held, addr) && text != modelProtected
			require.Equal(s, want, s.reaches(addr, port), "%s port %d\n%s", addr, port, s.history)
			if want {
				s.opened++
			}
		}
	}
	for _, name := range modelNames {
		require.Equal(s, slices.Contains(needed, name), !s.screen(name).Denied, "%s\n%s", name, s.history)
	}
}

func TestFullTableKeepsNewAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSandbox(t, node.Config{})
		s.restrict("*")
		old, fresh := manyAddrs(0, 1024), manyAddrs(1024, 6)
		s.resolve("old.example", time.Hour, old...)
		s.resolve("old.example", time.Hour, old[0])
		s.resolve("store.example", time.Second, fresh[:4]...)
		s.restart()
		s.resolve("other.example", time.Second, fresh[4:]...)
		for i, addr := range slices.Concat(old, fresh) {
			require.Equal(t, i == 0 || i > len(fresh), s.reaches(addr, 443), i)
		}
	})
}

func TestPublicNamesDoNotDisplaceListedNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, db := newSandbox(t, node.Config{}), netip.MustParseAddr("192.168.9.1")
		s.restrict("@internet, db.corp.example:5432")
		s.resolve("db.corp.example", time.Hour, db)
		for i := range 3 {
			require.NotEmpty(t, s.resolve("crawled.example", time.Hour, manyAddrs(1000*i, 1000)...))
			s.restart()
		}
		require.True(t, s.reaches(db, 5432))
	})
}

func TestAnswersSurviveCrash(t *testing.T) {
	addr := netip.MustParseAddr("203.0.113.1")
	for _, first := range []string{"any", "api.example"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSandbox(t, node.Config{})
			s.restrict(first)
			for range 2 { // the second lookup extends the answer too little to cause a write
				s.resolve("api.example", 5*time.Minute, addr)
				time.Sleep(2 * time.Second)
			}
			expires := time.Now().Add(5*time.Minute - 2*time.Second)
			s.crash()
			s.restrict("api.example")
			time.Sleep(time.Until(expires) - time.Millisecond)
			require.True(t, s.reaches(addr, 443))
			time.Sleep(31 * time.Second)
			require.False(t, s.reaches(addr, 443))
		})
	}
}

func TestAnswersEndWithTheirWorkload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, addr := newSandbox(t, node.Config{}), netip.MustParseAddr("203.0.113.1")
		s.resolve("api.example", time.Hour, addr)
		time.Sleep(2 * time.Second)
		require.NoError(t, s.node.Detach(t.Context(), "job"))
		s.attach()
		time.Sleep(2 * time.Second)
		s.restrict("api.example")
		require.False(t, s.reaches(addr, 443))
	})
}

func TestParkedWorkloadKeepsItsAnswers(t *testing.T) {
	addr := netip.MustParseAddr("203.0.113.1")
	park := func(s *sandbox) {
		require.NoError(s, s.node.Unplug(s.Context(), "vm"))
		time.Sleep(5 * time.Second) // for the saver
	}
	for name, c := range map[string]struct {
		pause func(*sandbox)
		open  bool
	}{
		"restart": {func(s *sandbox) { park(s); s.restart() }, true},
		"crash":   {func(s *sandbox) { park(s); s.crash() }, true},
		"reboot":  {func(s *sandbox) { s.hosts.Host("a").Reboot(); s.join() }, true},
		"detach": {func(s *sandbox) {
			park(s)
			s.restart()
			require.NoError(s, s.node.Detach(s.Context(), "vm"))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSandbox(t, node.Config{})
				attach := func() {
					var err error
					s.Workload, err = s.node.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Keep: true, AllowTo: mustParse(t, "api.example")})
					require.NoError(t, err)
				}
				attach()
				s.resolve("api.example", time.Hour, addr)
				time.Sleep(5 * time.Second)

				c.pause(s)
				attach()
				require.Equal(t, c.open, s.reaches(addr, 443))
			})
		})
	}
}

func TestParkedAnswersMoveAfterRestart(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		addr := netip.MustParseAddr("203.0.113.1")
		c.SetOutsideName("api.example", time.Hour, addr)
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowTo: mustParse(t, "api.example")})
		c.Host("a").Resolve(vm, "api.example")
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))

		require.NoError(t, c.nodes["a"].Close())
		c.join("a")
		time.Sleep(10 * time.Second) // for the connections

		vm = c.attach("b", node.Request{ID: "vm", TAP: true})
		require.True(t, c.allows(vm, addr, 443))
		require.False(t, c.allows(vm, addr.Next(), 443))
	})
}
