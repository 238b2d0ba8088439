package mesh

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// A company is a simulated mesh whose hosts all dial host 1. Its last hosts are in offices.
type company struct {
	*meshtest.Network
	t         *testing.T
	addrs     map[int]netip.Addr
	routers   map[int]*running
	configure func(i int, c *Config) // may be nil

	mu    sync.Mutex
	dials map[int][]netip.Addr // the destinations of each host's attempts
}

// newCompany returns a company whose hosts have not started. Their addresses are scattered over 10.0.0.0/8.
func newCompany(t *testing.T, size int) *company {
	co := &company{
		Network: meshtest.NewNetwork(time.Millisecond), t: t,
		addrs: map[int]netip.Addr{}, routers: map[int]*running{}, dials: map[int][]netip.Addr{},
	}

	subnets := rand.New(rand.NewPCG(uint64(size), 1)).Perm(1 << 14)
	for i := 1; i <= size; i++ {
		co.addrs[i] = netip.AddrFrom4([4]byte{10, byte(subnets[i] >> 6), byte(subnets[i] << 2), 1})
	}
	return co
}

// shareSubnet gives some hosts the addresses of one LAN.
func (co *company) shareSubnet(hosts []int) {
	for n, i := range hosts {
		co.addrs[i] = netip.AddrFrom4([4]byte{192, 168, 7, byte(10 + 30*n)})
	}
}

type recordedHost struct {
	*meshtest.Host
	co     *company
	number int
}

func (h recordedHost) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	h.co.mu.Lock()
	h.co.dials[h.number] = append(h.co.dials[h.number], to.Addr())
	h.co.mu.Unlock()
	return h.Host.Dial(ctx, from, to)
}

// takeDials returns the destinations of each host's attempts since the last call.
func (co *company) takeDials() map[int][]netip.Addr {
	co.mu.Lock()
	defer co.mu.Unlock()

	dials := co.dials
	co.dials = map[int][]netip.Addr{}
	return dials
}

// dialsDuring returns the destinations of each host's attempts in the next period.
func (co *company) dialsDuring(period time.Duration) map[int][]netip.Addr {
	co.takeDials()
	time.Sleep(period)
	return co.takeDials()
}

// dialsAfterBoot boots a host, and returns the addresses that it dials within a period. The first dial may
// precede the return of boot, so dialsDuring could miss it.
func (co *company) dialsAfterBoot(i int, book []byte, period time.Duration) []netip.Addr {
	co.takeDials()
	co.boot(i, book)
	time.Sleep(period)
	return co.takeDials()[i]
}

// boot starts a host with an address book, which may be nil.
func (co *company) boot(i int, book []byte) {
	c := Config{Name: name(i), Network: recordedHost{co.Host(co.addrs[i]), co, i}, Listen: netip.AddrPortFrom(co.addrs[i], DefaultPort)}
	if i > 1 {
		c.Targets = []string{co.addrs[1].String()}
	}
	if co.configure != nil {
		co.configure(i, &c)
	}

	co.routers[i] = start(co.t, withRecord(c, record.AddressBook, book))
}

// open starts all hosts, and lets the mesh settle.
func (co *company) open() {
	for i := 1; i <= len(co.addrs); i++ {
		co.boot(i, nil)
	}
	time.Sleep(time.Minute)
	require.Len(co.t, co.routers[len(co.addrs)].Peers(), len(co.addrs))
}

// shutDown stops some hosts, and returns their address books.
func (co *company) shutDown(hosts []int) map[int][]byte {
	books := map[int][]byte{}
	for _, i := range hosts {
		co.routers[i].stop()
		books[i] = co.routers[i].stored(record.AddressBook)
	}
	return books
}

// uplink applies Cut or Heal to the paths between an office and all other hosts.
func (co *company) uplink(office []int, change func(a, b netip.Addr)) {
	for other, addr := range co.addrs {
		for _, i := range office {
			if !slices.Contains(office, other) {
				change(co.addrs[i], addr)
			}
		}
	}
}

// lan applies Cut or Heal to the paths within an office.
func (co *company) lan(office []int, change func(a, b netip.Addr)) {
	for n, i := range office {
		for _, other := range office[:n] {
			change(co.addrs[i], co.addrs[other])
		}
	}
}

// isWhole reports whether the hosts of an office list each other, and no other host.
func (co *company) isWhole(office []int) bool {
	for _, i := range office {
		peers := co.routers[i].Peers()
		same := func(p Peer, number int) bool { return p.Name == name(number) }
		if !slices.EqualFunc(peers, office, same) {
			return false
		}
	}
	return true
}

// requireWhole waits until all offices are whole, and returns how long that took.
func (co *company) requireWhole(limit time.Duration, offices ...[]int) time.Duration {
	co.t.Helper()

	began := time.Now()
	for _, office := range offices {
		for !co.isWhole(office) {
			require.Less(co.t, time.Since(began), limit, "office %v is not whole", office)
			time.Sleep(250 * time.Millisecond)
		}
	}
	return time.Since(began)
}

// countJoins counts how often hosts outside an office join from now on, as the office's hosts see it.
func (co *company) countJoins(office []int) *atomic.Int64 {
	var joins atomic.Int64
	for _, i := range office {
		r := co.routers[i]
		go func() {
			current := false
			for e := range r.WatchPeers(co.t.Context()) {
				inside := slices.ContainsFunc(office, func(n int) bool { return name(n) == e.Peer.Name })
				if current && e.Kind == PeerJoined && !inside {
					joins.Add(1)
				}
				current = current || e.Current
			}
		}()
	}

	synctest.Wait()
	return &joins
}

// sparseAbove12 lets a small company have a sparse mesh.
func sparseAbove12(_ int, c *Config) { c.FullMesh = 12 }

func TestOfficesStayTogetherWithoutUplinks(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		offices := [][]int{{32, 33, 34}, {35, 36, 37}, {38, 39, 40}}
		co := newCompany(t, 40)
		co.open()
		require.Empty(t, co.dialsDuring(time.Minute), "a healthy mesh dials nobody")

		joins := co.countJoins(offices[0])
		for _, office := range offices {
			co.uplink(office, co.Cut)
		}
		co.requireWhole(30*time.Second, offices...)

		time.Sleep(3 * time.Minute) // the dead connections time out
		co.requireWhole(0, offices...)
		require.Zero(t, joins.Load(), "hosts behind the failed uplink have joined")

		for _, office := range offices {
			co.uplink(office, co.Heal)
		}
		time.Sleep(2 * time.Minute)
		require.Len(t, co.routers[32].Peers(), 40)
		require.Empty(t, co.dialsDuring(time.Minute), "the search has ended")
	})
}

// Host 7 meets host 8 after the uplink has failed. Its old entry of host 9, which is behind host 8, lists
// connections to hosts that neither 7 nor 8 can suspect.
func TestOldEntryOfIndirectHostRevivesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		office := []int{7, 8, 9}
		co := newCompany(t, 9)
		co.Network = meshtest.NewNetwork(50 * time.Millisecond)
		for _, pair := range [][2]int{{7, 8}, {7, 9}, {7, 5}, {7, 6}, {8, 5}, {8, 6}} {
			co.Cut(co.addrs[pair[0]], co.addrs[pair[1]])
		}
		co.open()

		joins := co.countJoins(office)
		co.uplink(office, co.Cut)
		co.requireWhole(15*time.Second, []int{7}, []int{8, 9})

		co.Heal(co.addrs[7], co.addrs[8])
		co.requireWhole(30*time.Second, office)
		require.Zero(t, joins.Load(), "hosts behind the failed uplink have joined")
	})
}

// The figures in docs/reference/benchmarks.md are from this test.
func TestSiteAmong300(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		revealed := []int{296, 297, 298, 299, 300}
		var hidden [][]int
		for first := 271; first < 296; first += 5 {
			hidden = append(hidden, []int{first, first + 1, first + 2, first + 3, first + 4})
		}

		co := newCompany(t, 300)
		co.shareSubnet(revealed)
		co.open()

		var measuring sync.WaitGroup
		measure := func(kind string, office []int, limit time.Duration) {
			joins := co.countJoins(office)
			co.uplink(office, co.Cut)
			measuring.Go(func() {
				took := co.requireWhole(limit, office)
				t.Logf("%s: whole after %v, with %d false joins", kind, took, joins.Load())
				require.Zero(t, joins.Load())
			})
		}

		measure("in one subnet", revealed, 30*time.Second)
		for _, office := range hidden {
			measure("with scattered addresses", office, 2*time.Minute)
		}
		measuring.Wait()
	})
}

func TestOfficeBootsOffline(t *testing.T) {
	office := []int{17, 18, 19, 20}
	for name, before := range map[string]func(co *company){
		"with the same addresses": func(*company) {},
		"with swapped addresses": func(co *company) {
			co.addrs[17], co.addrs[18], co.addrs[19], co.addrs[20] = co.addrs[18], co.addrs[19], co.addrs[20], co.addrs[17]
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				co := newCompany(t, 20)
				co.configure = sparseAbove12
				co.shareSubnet(office)
				co.open()

				books := co.shutDown(office)
				co.uplink(office, co.Cut)
				before(co)
				for _, i := range office {
					co.boot(i, books[i])
				}
				co.requireWhole(10*time.Second, office)

				// The books must not forget the rest of the company, or the office.
				for i, book := range co.shutDown(office) {
					require.Contains(t, string(book), co.addrs[2].String())
					co.boot(i, book)
				}
				co.requireWhole(10*time.Second, office)
			})
		})
	}
}

// The office's switch is the last device to get power, and the uplink stays down.
func TestOfficeMeetsWhenItsLANReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		office := []int{6, 7, 8, 9}
		co := newCompany(t, 9)
		co.shareSubnet(office)
		co.open()

		books := co.shutDown(office)
		co.shutDown([]int{1, 2, 3, 4, 5})
		co.uplink(office, co.Cut)
		co.lan(office, co.Cut)
		for _, i := range office {
			co.boot(i, books[i])
		}
		time.Sleep(time.Hour)

		co.lan(office, co.Heal)
		co.requireWhole(30*time.Second, office)
	})
}

func TestSearchIsBounded(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const size = 40
		co := newCompany(t, size)
		co.open()

		var all []int
		for i := 1; i <= size; i++ {
			all = append(all, i)
		}
		book := co.shutDown(all)[size]
		co.uplink([]int{size}, co.Cut)

		require.Len(t, co.dialsAfterBoot(size, book, time.Second), 1, "the target comes first")
		require.LessOrEqual(t, len(co.dialsDuring(10 * time.Second)[size]), 3*8*4, "three lists, with eight attempts of 2.5 s each")

		time.Sleep(time.Hour)
		require.Less(t, len(co.dialsDuring(time.Hour)[size]), 17*200+size*12, "the target and 16 members every 20 s, the others every six minutes")
		require.Len(t, co.routers[size].Status().Targets, 1, "the guesses are not reported")
	})
}

func TestScaleDownEndsTheSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCompany(t, 6)
		co.configure = func(_ int, c *Config) { c.FailureTimeout = time.Hour; c.GossipInterval = time.Hour } // saves CPU time
		co.open()

		co.shutDown([]int{3, 4, 5, 6})
		require.NotEmpty(t, co.dialsDuring(11 * time.Minute)[2])
		require.Empty(t, co.dialsDuring(time.Hour)[2])

		book := co.shutDown([]int{2})[2]
		require.Equal(t, []netip.Addr{co.addrs[1]}, co.dialsAfterBoot(2, book, time.Hour), "a restart dials only the target")

		time.Sleep(7 * 24 * time.Hour)
		require.NotContains(t, string(co.routers[2].addressBook()), name(3).String())
	})
}

// Two hosts reboot, and the peer that they were told to dial has left for good. Only they can dial across the partition.
func TestRebootedSiteHealsPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := []int{2, 3, 4}
		co := newCompany(t, 5)
		co.configure = func(_ int, c *Config) { c.FailureTimeout = time.Minute }
		co.open()

		co.shutDown([]int{1})
		time.Sleep(time.Hour)
		co.uplink(site, co.Cut)
		co.shutDown([]int{5})
		for i, book := range co.shutDown(site) {
			co.boot(i, book)
		}
		co.boot(5, nil)
		time.Sleep(time.Hour)

		co.uplink(site, co.Heal)
		time.Sleep(time.Minute)
		require.Len(t, co.routers[5].Peers(), 4)
	})
}

func TestSearchSkipsDepartedPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const left, removed, revoked, crashed, searcher = 2, 3, 4, 5, 6
		co := newCompany(t, 6)
		co.configure = func(_ int, c *Config) { c.Password = []byte("a password for this test") }
		co.open()

		require.NoError(t, co.routers[left].Leave(t.Context()))
		co.shutDown([]int{removed, revoked, crashed})
		time.Sleep(5 * time.Second)
		co.routers[searcher].ForgetPeers(name(removed))

		book := co.shutDown([]int{searcher, 1})[searcher]
		co.boot(searcher, book)
		co.routers[searcher].SetRevoked([]peer.Identity{{Name: name(revoked)}})

		dialled := co.dialsDuring(time.Minute)[searcher]
		require.Contains(t, dialled, co.addrs[crashed])
		for _, i := range []int{left, removed, revoked} {
			require.NotContains(t, dialled, co.addrs[i], "host %d", i)
		}
	})
}

// A remembered address leads to a peer of another mesh, which has the same password or speaks only the legacy handshake.
func TestStrangerAtRememberedAddress(t *testing.T) {
	for _, legacy := range []bool{false, true} {
		for _, reboot := range []bool{false, true} {
			t.Run(fmt.Sprintf("legacy=%t,reboot=%t", legacy, reboot), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					password := []byte("a password for this test")
					co := newCompany(t, 3)
					co.configure = func(_ int, c *Config) { c.Password, c.MinSecurity = password, SecurityLegacy }
					co.open()

					co.shutDown([]int{1, 2})
					if reboot {
						co.boot(3, co.shutDown([]int{3})[3])
					}

					// The legacy handshake would succeed, and reach Admit.
					var admitted atomic.Bool
					stranger := start(t, Config{
						Name: name(99), Network: co.Host(co.addrs[2]), Listen: netip.AddrPortFrom(co.addrs[2], DefaultPort),
						Password: password, NoDeltas: legacy,
						Admit: func(Peer, netip.AddrPort) error { admitted.Store(true); return nil },
					})

					require.Contains(t, co.dialsDuring(time.Minute)[3], co.addrs[2])
					require.Len(t, co.routers[3].Members(), 1)
					require.Len(t, stranger.Members(), 1)
					if legacy || reboot {
						require.False(t, admitted.Load())
					}
				})
			})
		}
	}
}

func TestAddressBookOfAnotherMesh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCompany(t, 3)
		co.open()
		require.Equal(t, co.routers[3].addressBook(), co.routers[3].addressBook())
		book := co.shutDown([]int{3})[3]

		for change, configure := range map[string]func(int, *Config){
			"targets": func(_ int, c *Config) { c.Targets = nil },
			"name":    func(_ int, c *Config) { c.Name, c.Targets = name(4), append(c.Targets, "192.0.2.1") },
		} {
			co.configure = configure
			co.Cut(co.addrs[1], co.addrs[3])
			require.NotContains(t, co.dialsAfterBoot(3, book, time.Minute), co.addrs[2], change)
			co.routers[3].stop()
		}
	})
}
