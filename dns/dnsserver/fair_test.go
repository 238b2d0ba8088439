package dnsserver

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// TestQuotaConverges lets random tenants take slots until nothing changes, and checks the max-min shares.
func TestQuotaConverges(t *testing.T) {
	const all = 60
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		var tenants []tenant
		networks := 1 + random.IntN(5)
		for n := range networks {
			for w := range 1 + random.IntN(10) {
				tenants = append(tenants, tenant{fmt.Sprint(n), fmt.Sprint(w)})
			}
		}
		q, held := newQuota(all), 0
		var grants []*grant
		for changed := true; changed; {
			changed = false
			for _, owner := range tenants {
				for g := q.take(owner, func() { held-- }); g != nil; g = q.take(owner, func() { held-- }) {
					grants = append(grants, g)
					held++
					changed = true
					require.LessOrEqual(t, held, all)
				}
			}
		}
		for _, owner := range tenants {
			network, workload := q.slots.weights(owner)
			require.Equal(t, all/networks, network)
			require.InDelta(t, float64(network)/float64(len(q.slots.root.children[owner.network].children)), workload, 0.99)
		}
		require.Len(t, slices.DeleteFunc(grants, q.release), all, "the other slots were evicted")
		require.Zero(t, q.taken())
		require.Empty(t, q.slots.root.children)
	}
}

// flood makes each client send a new name in a domain every 50 ms, until the result is called.
func (r *simRig) flood(network, domain string, clients ...netip.Addr) (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for round := 0; ctx.Err() == nil; round++ {
			for i, client := range clients {
				raw := pack(question(fmt.Sprintf("r%d.c%d.%s", round, i, domain), dns.TypeA))
				wg.Go(func() { r.query(ctx, raw, network, client) })
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// TestFlood checks that a network, and a workload in the flooding network, still resolve every name
// at once while other workloads ask for a domain that is down.
func TestFlood(t *testing.T) {
	const slots, conns = 32, 16
	var crowd, networks []netip.Addr
	for i := range 10 {
		crowd, networks = append(crowd, member(1, i, 1)), append(networks, member(10+i, 1, 1))
	}
	for name, c := range map[string]struct {
		network string
		clients []netip.Addr
	}{"workloads": {"udp", crowd}, "over TCP": {"tcp", crowd}, "networks": {"udp", networks}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newSimRig(t, Config{MaxForwards: slots, MaxConns: conns}, working)
				stop := sync.OnceFunc(r.flood(c.network, "down.", c.clients...))
				defer stop()
				for i := range 25 {
					time.Sleep(510 * time.Millisecond)
					for j, client := range []netip.Addr{member(2, 1, 1), member(1, 99, 1)} {
						for _, network := range []string{"udp", "tcp"} {
							synctest.Wait()
							began := time.Now()
							response := r.ask(client, network, question(fmt.Sprintf("n%d.%d.corp.example.", i, j), dns.TypeA))
							require.NotNil(t, response)
							require.Len(t, response.Answer, 1)
							require.Zero(t, time.Since(began))
						}
					}
					require.Equal(t, upstreamA, r.Status().Upstreams[0])
					synctest.Wait()
					r.mu.Lock()
					udp, tcp := r.open["udp"], r.open["tcp"]
					r.mu.Unlock()
					require.LessOrEqual(t, udp, 2*slots)
					require.LessOrEqual(t, tcp, map[string]int{"udp": maxFallbacks, "tcp": conns}[c.network])
				}
				require.NotEmpty(t, r.Overloads())
				for _, o := range r.Overloads() {
					require.NotEqual(t, "n2", o.Network)
					require.NotEqual(t, "w99", o.Workload)
				}
				stop()
				time.Sleep(overloadMemory)
				require.Empty(t, r.Overloads())
				require.Zero(t, r.waiting.taken()+r.forward.streams.taken()+r.forward.fallbacks.taken())
			})
		})
	}
}

// TestLoneWorkloadUsesWholeLimit sends a burst of lookups to a slow upstream, as a crawler or a mail server does.
func TestLoneWorkloadUsesWholeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newSimRig(t, Config{}, func(network string, query *dns.Msg) []byte {
			time.Sleep(200 * time.Millisecond)
			return working(network, query)
		})

		var wg sync.WaitGroup
		for i := range defaultMaxForwards {
			wg.Go(func() { r.ask(member(1, 7, 1+i%2), "udp", question(fmt.Sprintf("n%d.example.", i), dns.TypeA)) })
		}
		wg.Wait()

		require.Zero(t, r.Status().Dropped)
		require.Zero(t, r.Status().Failed)
		require.Empty(t, r.Overloads())
	})
}

func TestWorkloadWithManyAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newSimRig(t, Config{MaxForwards: 32}, working)
		defer r.flood("udp", "down.", member(1, 7, 1), member(1, 7, 2), member(1, 7, 3))()
		time.Sleep(time.Second)
		synctest.Wait()
		require.Equal(t, 32, r.waiting.taken())
		require.Equal(t, []Overload{{Network: "n1", Workload: "w7", Resource: "queries that wait for upstream servers"}}, r.Overloads())
	})
}

func TestFloodWhileZoneLoads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zone := &loadingZone{Table: newZone(t)}
		r := newSimRig(t, Config{MaxForwards: 8, Zone: zone}, working)
		defer r.flood("udp", "weave.local.", member(1, 1, 1), member(1, 2, 1), member(1, 3, 1), member(1, 4, 1))()
		time.Sleep(time.Second)
		require.Equal(t, 8, r.early.taken())
		time.AfterFunc(time.Second, func() { _ = zone.Register("late.weave.local", "c", clientB) })
		response := r.ask(member(2, 1, 1), "udp", question("late.weave.local.", dns.TypeA))
		require.NotNil(t, response)
		require.Len(t, response.Answer, 1)
	})
}

func TestFloodKeepsOtherCacheEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 20
		r := newSimRig(t, Config{CacheSize: size}, working)
		lookUp := func() {
			for i := range 4 {
				r.ask(member(2, 1, 1), "udp", question(fmt.Sprintf("other%d.example.", i), dns.TypeA))
				r.ask(member(1, 99, 1), "udp", question(fmt.Sprintf("same%d.example.", i), dns.TypeA))
			}
		}
		lookUp()
		defer r.flood("udp", "example.", member(1, 1, 1), member(1, 2, 1))()
		time.Sleep(3 * time.Second)
		lookUp()
		require.EqualValues(t, 8, r.Status().CacheHits)
		require.Equal(t, size, r.Status().CacheEntries)
	})
}

// TestDeadDomainKeepsUpstream checks that only an upstream's own failure moves it behind the public upstream.
func TestDeadDomainKeepsUpstream(t *testing.T) {
	for _, dead := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newSimRig(t, Config{}, func(network string, query *dns.Msg) []byte {
				if dead {
					return nil
				}
				return working(network, query)
			})
			for range maxMisses + 1 {
				require.Equal(t, dns.RcodeServerFailure, r.ask(member(1, 1, 1), "udp", question("a.down.", dns.TypeA)).Rcode)
				synctest.Wait()
			}
			require.Equal(t, dead, r.Status().Upstreams[0] == upstreamB)
			require.Equal(t, dead, r.ask(member(2, 1, 1), "udp", www()).Rcode == dns.RcodeNameError)
		})
	}
}

// TestBurstWithUDPBlocked checks that the small limit on retries over TCP does not apply to an upstream that needs them.
func TestBurstWithUDPBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newSimRig(t, Config{}, func(network string, query *dns.Msg) []byte {
			if network == "udp" {
				return nil
			}
			time.Sleep(200 * time.Millisecond)
			return working(network, query)
		})
		r.forward.upstreams = upstreams(upstreamA)
		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() { r.ask(clientA, "udp", question(fmt.Sprintf("n%d.example.", i), dns.TypeA)) })
		}
		wg.Wait()
		require.Zero(t, r.Status().Failed)
	})
}
