package conflicts

import (
	"bytes"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

var contested = netip.MustParsePrefix("10.32.0.7/12")

// ethernet is two hosts whose containers claim the contested address.
type ethernet struct {
	monitors [2]*Monitor
	logs     [2]logBuffer
	last     vswitch.Claim

	mu         sync.Mutex
	interfaces [2][]Interface
}

// logBuffer is a log that the test can read while a monitor runs.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func newEthernet(t *testing.T) *ethernet {
	e, bus := new(ethernet), gossiptest.New(gossiptest.Config{})
	var running errgroup.Group
	t.Cleanup(func() { require.NoError(t, running.Wait()) })
	running.Go(func() error { return bus.Run(t.Context()) })
	synctest.Wait()
	for i, name := range names {
		member := bus.Node(gossip.Member{Name: name, UID: 1})
		m, err := New(Config{
			Bus: member, Self: name, Log: slog.New(slog.NewTextHandler(&e.logs[i], nil)),
			Describe: func(id string) string { return id },
			Interfaces: func() []Interface {
				e.mu.Lock()
				defer e.mu.Unlock()
				return slices.Clone(e.interfaces[i])
			},
		})
		require.NoError(t, err)
		running.Go(func() error { return m.Run(t.Context()) })
		member.Start()
		e.monitors[i] = m
	}
	time.Sleep(time.Second)
	return e
}

func macOf(id string) overlay.MAC { return overlay.MAC{2, 0, 0, 0, 0, id[0]} }

// set gives a container one of the states "assigned", "floating", "without" or "gone".
func (e *ethernet) set(host int, id, state string) {
	synctest.Wait() // a check that is due now must not run between this change and the claim that follows it
	e.mu.Lock()
	defer e.mu.Unlock()
	e.interfaces[host] = slices.DeleteFunc(e.interfaces[host], func(i Interface) bool { return i.ID == id })
	i := Interface{ID: id, NetNS: id[1:], MAC: func() overlay.MAC { return macOf(id) }}
	switch state {
	case "gone":
		return
	case "assigned":
		i.Assigned, i.Changed = []netip.Prefix{contested}, time.Now()
		fallthrough
	case "floating":
		i.Addrs = []netip.Prefix{contested}
	}
	e.interfaces[host] = append(e.interfaces[host], i)
}

// claim has a container send a claim that the given hosts see.
func (e *ethernet) claim(host int, id string, seenBy ...int) {
	e.last = vswitch.Claim{Addr: contested.Addr(), MAC: macOf(id), Peer: names[host], PreviousMAC: e.last.MAC, PreviousPeer: e.last.Peer}
	for _, h := range seenBy {
		e.monitors[h].Observe(e.last)
	}
}

// after returns the owners in the takeovers that the hosts report after some time.
func (e *ethernet) after(d time.Duration) (owners [][2]string) {
	time.Sleep(d)
	synctest.Wait()
	for i, m := range e.monitors {
		for _, c := range m.Problems(snapshotOf(names[i], nil), nil) {
			owners = append(owners, c.Owners)
		}
	}
	return owners
}

func TestTakeovers(t *testing.T) {
	const soon = 5 * grace
	taken := [][2]string{{"web on host1", "evil (02:00:00:00:00:65) on host2"}}
	victim := func(e *ethernet, state string) {
		e.set(0, "web", state)
		e.claim(0, "web", 0, 1)
		time.Sleep(time.Minute)
	}
	for name, test := range map[string]func(*testing.T, *ethernet){
		"not by a container that changes its MAC address": func(t *testing.T, e *ethernet) {
			e.set(0, "web", "assigned")
			e.claim(0, "web", 0, 1)

			e.mu.Lock()
			e.interfaces[0][0].FirstMAC = macOf("web")
			e.interfaces[0][0].MAC = func() overlay.MAC { return macOf("new") }
			e.mu.Unlock()
			require.Empty(t, e.after(soon))
		},
		"by gratuitous ARP, until it is old": func(t *testing.T, e *ethernet) {
			victim(e, "assigned")
			e.set(1, "evil", "without")
			e.claim(1, "evil", 0, 1)
			e.claim(0, "web", 0, 1)
			require.Equal(t, taken, e.after(soon))
			require.Contains(t, e.logs[0].String(), `msg="address taken over" addr=10.32.0.7 owner=web`)
			require.Empty(t, e.after(claimLifetime))
			require.Contains(t, e.logs[0].String(), "address takeover ended")
		},
		"by unicast, until the container stops": func(t *testing.T, e *ethernet) {
			victim(e, "assigned")
			e.set(1, "evil", "without")
			e.claim(1, "evil", 1)
			require.Equal(t, taken, e.after(soon))
			e.set(1, "evil", "gone")
			require.Empty(t, e.after(soon))
		},
		"on the same host": func(t *testing.T, e *ethernet) {
			victim(e, "assigned")
			e.set(0, "evil", "floating")
			e.claim(0, "evil", 0, 1)
			require.Equal(t, [][2]string{{"web on host1", "evil (02:00:00:00:00:65) on host1"}}, e.after(soon))
			e.set(0, "evil", "without")
			require.Empty(t, e.after(soon))
		},
		"none: the claim was part of an address conflict": func(t *testing.T, e *ethernet) {
			victim(e, "assigned")
			e.set(0, "evil", "without")
			e.claim(0, "evil", 0, 1)
			e.monitors[0].Problems(snapshotOf(names[0], nil), []problem.Problem{{Code: problem.AddressConflict, Subject: "10.32.0.7"}})
			require.Empty(t, e.after(soon))
		},
		"two masters of a floating address": func(t *testing.T, e *ethernet) {
			victim(e, "floating")
			e.set(1, "evil", "floating")
			e.claim(1, "evil", 0, 1)
			require.Equal(t, taken, e.after(soon))
			e.set(0, "web", "without")
			require.Empty(t, e.after(soon))
		},
		"none: a floating address moves back and forth": func(t *testing.T, e *ethernet) {
			victim(e, "floating")
			for _, pause := range []time.Duration{0, grace / 2, soon} {
				for host, ids := range [][2]string{{"web", "backup"}, {"backup", "web"}} {
					e.set(1-host, ids[1], "floating")
					e.claim(1-host, ids[1], 0, 1)
					time.Sleep(grace / 4)
					e.set(host, ids[0], "without")
					time.Sleep(pause)
				}
			}
			require.Empty(t, e.after(time.Minute))
			require.Empty(t, e.logs[0].String()+e.logs[1].String())
		},
		"none: an address is reused at once": func(t *testing.T, e *ethernet) {
			e.claim(0, "old", 0, 1)
			e.set(1, "new", "assigned")
			e.claim(1, "new", 0, 1)
			require.Empty(t, e.after(time.Minute))
			require.Empty(t, e.logs[0].String()+e.logs[1].String())
		},
		"none: an address is reused at once, and the announcement is lost": func(t *testing.T, e *ethernet) {
			e.claim(0, "old", 0, 1)
			time.Sleep(grace / 2)
			e.set(1, "new", "assigned")
			require.Empty(t, e.after(soon))
		},
		"none: another interface of the container responds": func(t *testing.T, e *ethernet) {
			victim(e, "assigned")
			e.set(0, "Web", "without") // the same namespace
			e.claim(0, "Web", 0, 1)
			require.Empty(t, e.after(soon))
		},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, newEthernet(t)) }) })
	}
}
