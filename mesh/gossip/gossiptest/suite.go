package gossiptest

import (
	"cmp"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
)

// Carrier describes the bus under test to [TestBus].
type Carrier struct {
	// Open creates a new cluster for one subtest. It returns one bus for each of the given number
	// of peers, which is at most five. The buses must not be running yet, because the suite joins
	// its channels first. The function run then starts and connects them, and returns without
	// waiting for them to stop. It must register its cleanup with t.Cleanup. Unless Real is set,
	// both functions are called inside a synctest bubble.
	Open func(t *testing.T, peers int) (ends []gossip.Bus, run func())
	// Real runs the tests in real time, which a bus that uses sockets requires. Otherwise they run
	// in testing/synctest bubbles.
	Real bool
	// Wait is the timeout for each expected event. Zero means 2 minutes, which covers several
	// gossip intervals of 30 seconds.
	Wait time.Duration
}

// TestBus checks that a bus meets the contracts of [gossip.Bus], [gossip.Sender] and
// [gossip.Receiver]. Its subtests check that:
//
//   - Join fails with [gossip.ErrChannelTaken] for a channel that has a receiver, and with any
//     error for a nil receiver.
//   - After the start, Join either fails with [gossip.ErrRunning], or the channel learns the members
//     and the state, also if some peers lack the channel.
//   - If the Sender implements [io.Closer], a closed channel gets no messages and can be joined again.
//   - Receivers are not called before the start, and are called one method at a time.
//   - OnPeerJoined is called for each other peer once Member finds that peer, and Members is
//     complete and sorted.
//   - Unicast copies its message. It fails with [gossip.ErrUnreachable] for the local peer and for
//     an unknown peer, and with any error for a message longer than [gossip.MaxMessage].
//   - Unicasts, broadcasts and gossip of up to MaxMessage bytes arrive, and unicasts and broadcasts
//     name their origin. An update may have several messages, and nil data is ignored.
//   - A state that exists before the start reaches all peers, even if its Diff method fails or
//     panics.
//   - The Sender and Members neither call the receiver nor wait for Encode.
//   - A receiver that returns an error or panics gets further messages, and so do other channels.
//
// The suite sends each message only once, as soon as OnPeerJoined has been called. The network
// under the bus must therefore not lose messages during the test.
//
// The suite cannot stop a peer or partition the network, so it does not check failure detection,
// OnPeerGone, or periodic anti-entropy. Nor does it check UIDs, slow receivers, the reuse of
// receive buffers, [gossip.SizedBus], [gossip.SyncBus] or [gossip.LeaveReceiver].
func TestBus(t *testing.T, c Carrier) {
	c.Wait = cmp.Or(c.Wait, 2*time.Minute)
	for _, test := range []struct {
		name string
		run  func(*trial)
	}{
		{"join", (*trial).join},
		{"late join", (*trial).lateJoin},
		{"leave channel", (*trial).leaveChannel},
		{"membership", (*trial).membership},
		{"unicast", (*trial).unicast},
		{"broadcast", (*trial).broadcast},
		{"gossip", (*trial).gossip},
		{"large messages", (*trial).large},
		{"state", (*trial).state},
		{"digests", (*trial).digests},
		{"calls with locks held", (*trial).locked},
		{"deferred encoding", (*trial).deferredEncoding},
		{"faults stay in their channel", (*trial).faults},
	} {
		inside := func(t *testing.T) { test.run(&trial{T: t, c: c}) }
		t.Run(test.name, func(t *testing.T) {
			if c.Real {
				inside(t)
				return
			}
			synctest.Test(t, inside)
		})
	}
}

// trial is one test of the suite.
type trial struct {
	*testing.T
	c Carrier
}

// open creates the peers, and joins a probe to the same channel on each of them.
func (x *trial) open(peers int) (probes []*probe, run func()) {
	x.Helper()
	ends, run := x.c.Open(x.T, peers)
	if len(ends) != peers {
		x.Fatalf("Open returned %d ends, want %d", len(ends), peers)
	}
	for _, end := range ends {
		probes = append(probes, x.probe(end, "test"))
	}
	return probes, run
}

// probe joins a channel.
func (x *trial) probe(end gossip.Bus, channel string) *probe {
	x.Helper()
	p := &probe{bus: end, calls: make(chan call, 4096)}
	sender, err := end.Join(channel, p)
	if err != nil {
		x.Fatalf("join %q: %v", channel, err)
	}
	p.sender = sender
	return p
}

// probeRunning joins a channel of a running bus. It returns nil if the bus does not support that.
func (x *trial) probeRunning(end gossip.Bus, channel string, state gossip.Data) *probe {
	x.Helper()
	p := &probe{bus: end, calls: make(chan call, 4096), state: state}
	var err error
	p.sender, err = end.Join(channel, p)
	if errors.Is(err, gossip.ErrRunning) {
		x.Log("the bus cannot join channels while it runs")
		return nil
	}
	if err != nil {
		x.Fatalf("join %q while the bus runs: %v, want nil or ErrRunning", channel, err)
	}
	return p
}

// up starts the peers, and waits until they all know each other.
func (x *trial) up(peers int) []*probe {
	x.Helper()
	probes, run := x.open(peers)
	run()
	x.awaitMembers(probes)
	return probes
}

func (x *trial) awaitMembers(probes []*probe) {
	x.Helper()
	for _, p := range probes {
		for range len(probes) - 1 {
			x.await(p, "joined", "")
		}
	}
}

// await waits for a call of the given kind and message, and returns it. It discards earlier calls.
func (x *trial) await(p *probe, what, msg string) call {
	x.Helper()
	return x.awaitAll(p, call{what: what, msg: msg})
}

// awaitAll waits for calls with the given kinds and messages, in any order, and returns the last call.
func (x *trial) awaitAll(p *probe, want ...call) (last call) {
	x.Helper()
	deadline := time.After(x.c.Wait)
	for len(want) > 0 {
		select {
		case last = <-p.calls:
			if last.broken != "" {
				x.Fatalf("%s at %s: %s", last.what, p.bus.Self().Name, last.broken)
			}
			if i := slices.Index(want, call{what: last.what, msg: last.msg}); i >= 0 {
				want = slices.Delete(want, i, i+1)
			}
		case <-deadline:
			x.Fatalf("%s did not get %s %.40q", p.bus.Self().Name, want[0].what, want[0].msg)
		}
	}
	return last
}
