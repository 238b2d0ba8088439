package nodetest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestRandomMoves moves guests while hosts crash, reboot and lose contact. OVERWEAVE_SEEDS sets the number of runs.
func TestRandomMoves(t *testing.T) {
	seeds, err := strconv.Atoi(os.Getenv("OVERWEAVE_SEEDS"))
	if err != nil {
		seeds = labtest.Size(t, 1, 5)
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.createShop()
				m := &mover{cluster: c, random: rand.New(rand.NewPCG(seed, 0))}
				for i, network := range []string{"", "shop"} {
					id := fmt.Sprint("vm", i)
					r := node.Request{ID: id, TAP: true, Movable: true, Network: network, Names: []string{id}, AllowFrom: mustParse(t, "none")}
					m.guests = append(m.guests, c.attach("a", r))
				}
				for step := range 100 {
					m.step(step)
					time.Sleep(time.Millisecond << m.random.IntN(14))
				}
				m.heal()
				time.Sleep(10 * time.Minute) // a host that has failed to connect for long pauses between its attempts
				m.check()
			})
		})
	}
}

var moverHosts = []string{"a", "b", "c"}

// A mover makes random requests for the same guests on all hosts. Many of these requests are refused.
type mover struct {
	*cluster
	random *rand.Rand
	guests []node.Workload // as they were first attached
}

func (m *mover) step(step int) {
	host, guest := moverHosts[m.random.IntN(len(moverHosts))], m.guests[m.random.IntN(len(m.guests))]
	ctx, cancel := context.WithTimeout(m.t.Context(), 20*time.Second)
	defer cancel()
	n := m.nodes[host]
	attach := func(r node.Request) {
		r.ID, r.TAP = guest.ID, true
		if w, err := n.Attach(ctx, r); err == nil {
			require.Equal(m.t, identity(guest), identity(w), "step %d", step)
		}
	}
	switch m.random.IntN(13) {
	case 0, 1:
		attach(node.Request{Incoming: true})
	case 2:
		attach(node.Request{Incoming: true})
		m.Host(host).StartGuest(guest)
	case 3:
		m.Host(host).StartGuest(guest)
	case 4:
		time.Sleep(time.Second) // a guest that has just started must not be detached
		if w, _ := n.Workload(guest.ID); w.Incoming {
			require.NoError(m.t, n.Detach(ctx, guest.ID))
		}
	case 5:
		_ = n.Unplug(ctx, guest.ID)
	case 6:
		attach(node.Request{})
	case 7:
		attach(node.Request{Force: true})
	case 8:
		_, _ = n.Attach(ctx, node.Request{ID: fmt.Sprint("other", step), TAP: true, Keep: true, Network: guest.Network})
	case 9:
		m.Host(host).Crash()
		m.join(host)
	case 10:
		m.Host(host).Reboot()
		m.join(host)
	case 11:
		for _, other := range moverHosts {
			if other != host {
				m.Cut(host, other)
			}
		}
	case 12:
		m.heal()
	}
}

func (m *mover) heal() {
	m.Heal("a", "b")
	m.Heal("a", "c")
	m.Heal("b", "c")
}

func (m *mover) check() {
	owners := map[netip.Addr]string{}
	for _, guest := range m.guests {
		hosts := m.hostsOf(guest.ID)
		require.Len(m.t, hosts, 1, guest.ID)
		require.Equal(m.t, identity(guest), identity(m.attach(hosts[0], node.Request{ID: guest.ID, TAP: true})))
		owners[guest.Resolver] = "the shared gateway"
	}
	for host, n := range m.nodes {
		require.Empty(m.t, n.Status().Problems, host)
		for _, w := range append(n.Workloads(), n.HostInterfaces()...) {
			if !w.Incoming {
				addr := w.Addresses[0].Addr()
				require.Empty(m.t, owners[addr], "%s on %s has %s too", w.ID, host, addr)
				owners[addr] = w.ID + " on " + host
			}
		}
	}
}
