// Package conflicts finds the addresses, address ranges and peer names that have two owners, and
// names both owners in the node's list of problems.
//
// Allocations are not replicated, so only the host with the duplicate of an address knows about the
// conflict, and it does not know who has the address on the other host. The two hosts therefore
// exchange notices for as long as the conflict lasts. Weave Net ignores them.
//
// The package also reports takeovers, in which a container claims another's address on the wire.
package conflicts

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	channel = "weaver-conflicts"

	// interval is how often notices are repeated. A notice expires after two repetitions are missed.
	interval = 10 * time.Second
	lifetime = 3 * interval
	// minPause limits how often a round can be started early.
	minPause = 200 * time.Millisecond
	// sendTimeout keeps a stalled connection from delaying the notices to other peers.
	sendTimeout = time.Second

	// A notice lists at most maxEntries duplicates, and as many holders and claims. With descriptions of
	// up to maxText characters, it stays below maxNotice bytes unless JSON has to escape nearly
	// every character of every entry.
	maxEntries = 128
	maxText    = 128
	maxNotice  = 256 << 10
)

// A notice is a message to another peer about addresses that both peers are using. The maps
// describe the owners at the sender. Each notice replaces the sender's previous notice.
type notice struct {
	Duplicates map[netip.Addr]string `json:",omitempty"` // addresses in the recipient's ranges
	Holders    map[netip.Addr]string `json:",omitempty"` // the response to the recipient's duplicates
	Claims     map[netip.Addr]claim  `json:",omitempty"` // addresses that were last seen at the recipient

	received time.Time
}

// Config configures a Monitor.
type Config struct {
	Bus   gossip.Bus      // not running yet
	IPAM  *ipam.Allocator // nil if addresses are not allocated
	Range netip.Prefix    // of IPAM
	// Describe returns the name by which an operator knows the owner of an address.
	Describe func(id string) string
	// Exited reports whether an owner is a workload that has lost its interface, and does not keep its address.
	Exited func(id string) bool
	// Self is the name of this peer, and Interfaces lists its interfaces. If Interfaces is nil, takeovers
	// are not reported.
	Self       peer.Name
	Interfaces func() []Interface
	Log        *slog.Logger
}

// Monitor reports conflicts. It is safe for concurrent use.
type Monitor struct {
	cfg    Config
	sender gossip.Sender
	wake   chan struct{}

	takeovers takeovers

	mu    sync.Mutex
	heard map[peer.Name]notice
}

// New joins the gossip channel for notices.
func New(c Config) (m *Monitor, err error) {
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	m = &Monitor{cfg: c, wake: make(chan struct{}, 1), heard: map[peer.Name]notice{}, takeovers: takeovers{
		wake: make(chan struct{}, 1), pending: map[netip.Addr][]sighting{}, suffered: map[netip.Addr]move{}, made: map[netip.Addr]move{},
		explained: map[netip.Addr]time.Time{},
	}}
	m.sender, err = c.Bus.Join(channel, receiver{m})
	return m, err
}

// Run exchanges notices until ctx is canceled. It sends nothing while no address is in doubt.
func (m *Monitor) Run(ctx context.Context) error {
	if m.cfg.Interfaces != nil {
		var watching sync.WaitGroup
		defer watching.Wait()
		watching.Go(func() { m.watchClaims(ctx) })
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var told []peer.Name
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		case <-m.wake:
			time.Sleep(minPause)
		}
		notices := m.notices()
		m.addClaims(notices)
		for _, p := range told {
			if _, still := notices[p]; !still {
				m.send(ctx, p, notice{})
			}
		}
		for p, n := range notices {
			m.send(ctx, p, n)
		}
		told = slices.Collect(maps.Keys(notices))
	}
}

// poke starts the next round early.
func (m *Monitor) poke() { chans.Wake(m.wake) }

// notices returns the notices to send, by recipient.
func (m *Monitor) notices() map[peer.Name]notice {
	out := map[peer.Name]notice{}
	if m.cfg.IPAM == nil {
		return out
	}
	for p, n := range m.current() {
		if holders := m.holders(n.Duplicates); len(holders) > 0 {
			out[p] = notice{Holders: holders}
		}
	}
	for _, d := range m.duplicates(m.cfg.IPAM.Status()) {
		n := out[d.peer]
		if n.Duplicates == nil {
			n.Duplicates = map[netip.Addr]string{}
		}
		if len(n.Duplicates) < maxEntries {
			n.Duplicates[d.addr] = d.owner
		}
		out[d.peer] = n
	}
	return out
}

func (m *Monitor) send(ctx context.Context, to peer.Name, n notice) {
	n.shorten()
	msg, _ := json.Marshal(n) // a notice can always be encoded
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	_ = m.sender.Unicast(ctx, to, msg) // the next round repeats the notice
}

func (n notice) shorten() {
	for _, owners := range []map[netip.Addr]string{n.Duplicates, n.Holders} {
		for addr, text := range owners {
			owners[addr] = fmt.Sprintf("%.*s", maxText, text)
		}
	}
	for addr, c := range n.Claims {
		c.Owner = fmt.Sprintf("%.*s", maxText, c.Owner)
		n.Claims[addr] = c
	}
}

// current returns the notices that have not expired. The caller must not change their maps.
func (m *Monitor) current() map[peer.Name]notice {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.heard, func(_ peer.Name, n notice) bool { return time.Since(n.received) > lifetime })
	return maps.Clone(m.heard)
}

// receiver implements [gossip.Receiver]. The channel carries only unicast messages.
type receiver struct{ m *Monitor }

func (r receiver) OnUnicast(from peer.Name, msg []byte) error {
	if len(msg) > maxNotice {
		return fmt.Errorf("conflict notice from %s: %d bytes exceed the limit of %d", from, len(msg), maxNotice)
	}
	n := notice{received: time.Now()}
	if err := json.Unmarshal(msg, &n); err != nil {
		return fmt.Errorf("conflict notice from %s: %w", from, err)
	}
	if len(n.Duplicates) > maxEntries || len(n.Holders) > maxEntries || len(n.Claims) > maxEntries {
		return fmt.Errorf("conflict notice from %s: more than %d addresses", from, maxEntries)
	}
	if _, member := r.m.cfg.Bus.Member(from); !member {
		return nil // keeps the number of stored notices bounded
	}
	n.shorten()
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	if !maps.Equal(n.Duplicates, r.m.heard[from].Duplicates) {
		r.m.poke()
	}
	r.m.takeovers.noticed(from, r.m.heard[from].Claims, n.Claims)
	r.m.heard[from] = n
	return nil
}

func (r receiver) OnPeerGone(name peer.Name) {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	r.m.takeovers.noticed(name, r.m.heard[name].Claims, nil)
	delete(r.m.heard, name)
}

func (receiver) OnBroadcast(peer.Name, []byte) (gossip.Data, error) { return nil, nil }
func (receiver) OnGossip([]byte) (gossip.Data, error)               { return nil, nil }
func (receiver) State() gossip.Data                                 { return nil }
