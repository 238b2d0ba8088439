package gossiptest

import (
	"cmp"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// absent is a peer that is in no test.
const absent = peer.Name(0xfefefefefefe)

func (x *trial) join() {
	ends, run := x.c.Open(x.T, 2)
	p := x.probe(ends[0], "test")
	x.probe(ends[1], "test")
	if len(p.calls) > 0 {
		x.Errorf("the receiver is called before the bus runs")
	}
	if _, err := ends[0].Join("test", &probe{}); !errors.Is(err, gossip.ErrChannelTaken) {
		x.Errorf("join a channel twice: %v, want ErrChannelTaken", err)
	}
	if _, err := ends[0].Join("other", nil); err == nil {
		x.Errorf("join without a receiver: no error")
	}
	run()
	x.await(p, "joined", "")
}

// lateJoin checks a channel that the first peer has from the start, the second peer lacks, and the third
// peer joins later.
func (x *trial) lateJoin() {
	probes, run := x.open(3)
	early := x.probe(probes[0].bus, "late")
	early.state = text("complete")
	run()
	x.awaitMembers(probes)
	late := x.probeRunning(probes[2].bus, "late", nil)
	if late == nil {
		return
	}
	x.awaitAll(late, call{what: "joined"}, call{what: "joined"}, call{what: "gossip", msg: "complete"})
	early.sender.Broadcast(text("news"))
	x.await(late, "broadcast", "news")
}

// leaveChannel checks that a channel can be left and joined again.
func (x *trial) leaveChannel() {
	probes := x.up(2)
	old, other := probes[0], probes[1]
	closer, ok := old.sender.(io.Closer)
	if !ok {
		x.Log("the bus cannot leave channels")
		return
	}
	for range 2 {
		if err := closer.Close(); err != nil {
			x.Fatalf("close: %v", err)
		}
	}
	if err := old.sender.Unicast(x.Context(), other.bus.Self().Name, nil); !errors.Is(err, net.ErrClosed) {
		x.Errorf("unicast after Close: %v, want net.ErrClosed", err)
	}
	again := x.probeRunning(old.bus, "test", text("again"))
	if again == nil {
		return
	}
	x.await(other, "gossip", "again")
	if err := closer.Close(); err != nil { // must not affect the new receiver
		x.Fatalf("close: %v", err)
	}
	if err := other.sender.Unicast(x.Context(), old.bus.Self().Name, []byte("hello")); err != nil {
		x.Fatalf("unicast: %v", err)
	}
	x.await(again, "unicast", "hello")
	for len(old.calls) > 0 {
		if c := <-old.calls; c.msg != "" {
			x.Errorf("%s %q after Close", c.what, c.msg)
		}
	}
}

func (x *trial) membership() {
	probes := x.up(3)
	for _, p := range probes {
		members := p.bus.Members()
		if len(members) != len(probes) || !slices.IsSortedFunc(members, func(a, b gossip.Member) int { return cmp.Compare(a.Name, b.Name) }) {
			x.Errorf("members %v, want %d in order of names", members, len(probes))
		}
		for _, other := range probes {
			name := other.bus.Self().Name
			if m, ok := p.bus.Member(name); !ok || m.Name != name {
				x.Errorf("member %s: %v, %v", name, m, ok)
			}
		}
		if _, ok := p.bus.Member(absent); ok {
			x.Errorf("%s is a member", absent)
		}
	}
}

func (x *trial) unicast() {
	probes := x.up(3)
	from := probes[0]
	for _, to := range probes[1:] {
		msg := []byte("hello")
		if err := from.sender.Unicast(x.Context(), to.bus.Self().Name, msg); err != nil {
			x.Fatalf("unicast: %v", err)
		}
		clear(msg) // the bus has a copy
		if c := x.await(to, "unicast", "hello"); c.from != from.bus.Self().Name {
			x.Errorf("unicast from %s, want %s", c.from, from.bus.Self().Name)
		}
	}
	for _, to := range []peer.Name{absent, from.bus.Self().Name} {
		if err := from.sender.Unicast(x.Context(), to, []byte("x")); !errors.Is(err, gossip.ErrUnreachable) {
			x.Errorf("unicast to %s: %v, want ErrUnreachable", to, err)
		}
	}
	if err := from.sender.Unicast(x.Context(), probes[1].bus.Self().Name, make([]byte, gossip.MaxMessage+1)); err == nil {
		x.Errorf("unicast of more than MaxMessage: no error")
	}
}

func (x *trial) broadcast() {
	probes := x.up(5)
	from := probes[2]
	from.sender.Broadcast(nil)
	from.sender.Broadcast(text("news"))
	for _, p := range probes {
		if p == from {
			continue
		}
		if c := x.await(p, "broadcast", "news"); c.from != from.bus.Self().Name {
			x.Errorf("broadcast from %s, want %s", c.from, from.bus.Self().Name)
		}
	}
}

func (x *trial) gossip() {
	probes := x.up(2)
	probes[0].sender.Gossip(nil)
	probes[0].sender.Gossip(text("news"))
	x.await(probes[1], "gossip", "news")
}

// large checks that every kind of message can have the maximum size, and that an update can consist of
// several messages. A Map and the address ring soon outgrow a datagram.
func (x *trial) large() {
	probes := x.up(2)
	from, to := probes[0], probes[1]
	long := strings.Repeat("x", gossip.MaxMessage)
	if err := from.sender.Unicast(x.Context(), to.bus.Self().Name, []byte(long)); err != nil {
		x.Fatalf("unicast of MaxMessage bytes: %v", err)
	}
	x.await(to, "unicast", long)
	from.sender.Broadcast(pages{"first", long, "last"})
	x.await(to, "broadcast", long)
	from.sender.Gossip(text(long))
	x.await(to, "gossip", long)
}

// state checks that anti-entropy delivers a state that existed before the bus started.
func (x *trial) state() {
	probes, run := x.open(3)
	probes[0].state = text("complete")
	run()
	x.await(probes[1], "gossip", "complete")
	x.await(probes[2], "gossip", "complete")
}

// digests checks that a state arrives even if its Diff fails, and that a small update arrives even if
// it has a digest. A bus that ignores digests passes too.
func (x *trial) digests() {
	probes, run := x.open(2)
	probes[0].state, probes[1].state = digested{"error"}, digested{"panic"}
	run()
	x.await(probes[1], "gossip", "error")
	x.await(probes[0], "gossip", "panic")
	probes[0].sender.Gossip(digested{"update"})
	x.await(probes[1], "gossip", "update")
}

// locked checks that a component can send while it holds the lock that its receiver takes.
func (x *trial) locked() {
	probes := x.up(2)
	p, to := probes[0], probes[1]
	p.mu.Lock()
	p.sender.Broadcast(text("one"))
	p.sender.Gossip(text("two"))
	err := p.sender.Unicast(x.Context(), to.bus.Self().Name, []byte("three"))
	p.bus.Members()
	p.mu.Unlock()
	if err != nil {
		x.Fatalf("unicast: %v", err)
	}
	x.await(to, "unicast", "three")
}

// deferredEncoding checks that Broadcast and Gossip do not wait for Encode. A Map calls them while it
// holds the lock that its Encode method takes. A channel stands in for that lock, because the clock of
// a synctest bubble does not advance while a goroutine waits for a mutex.
func (x *trial) deferredEncoding() {
	probes := x.up(2)
	returned := make(chan struct{})
	var timedOut atomic.Bool
	lock := func() {
		select {
		case <-returned:
		case <-time.After(x.c.Wait):
			timedOut.Store(true)
		}
	}
	probes[0].sender.Broadcast(&lockedText{"one", lock})
	probes[0].sender.Gossip(&lockedText{"two", lock})
	close(returned)
	if timedOut.Load() {
		x.Fatalf("Broadcast or Gossip waits for Data.Encode, which deadlocks if the caller holds a lock")
	}
	x.await(probes[1], "broadcast", "one")
}

func (x *trial) faults() {
	ends, run := x.c.Open(x.T, 2)
	var good, bad []*probe
	for _, end := range ends {
		good, bad = append(good, x.probe(end, "good")), append(bad, x.probe(end, "bad"))
	}
	run()
	x.await(bad[0], "joined", "")
	x.await(good[0], "joined", "")
	to := ends[1].Self().Name
	for _, msg := range []string{"error", "panic", "after"} {
		for _, p := range []*probe{bad[0], good[0]} {
			if p == good[0] {
				msg = "fine"
			}
			if err := p.sender.Unicast(x.Context(), to, []byte(msg)); err != nil {
				x.Fatalf("unicast: %v", err)
			}
		}
		x.await(good[1], "unicast", "fine")
	}
	x.await(bad[1], "unicast", "after")
}
