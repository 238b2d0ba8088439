package mesh

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// letters is a set of letters in transit.
type letters []byte

func (l letters) Encode() [][]byte { return [][]byte{l} }

func (l letters) Merge(other gossip.Data) gossip.Data {
	return letters(slices.Compact(slices.Sorted(slices.Values(slices.Concat(l, other.Encode()[0])))))
}

// letterState is a set of letters that is its own digest.
type letterState struct{ letters }

func (s letterState) Digest() []byte { return s.letters }

func (s letterState) Diff(digest []byte) (gossip.Data, error) {
	if rest := slices.DeleteFunc(slices.Clone(s.letters), func(b byte) bool { return slices.Contains(digest, b) }); len(rest) > 0 {
		return rest, nil
	}
	return nil, nil
}

// A letterPeer replicates a set of letters by anti-entropy alone.
type letterPeer struct {
	*running
	sender gossip.Sender

	mu       sync.Mutex
	set      letters
	received []byte // all letters that have arrived, including duplicates
}

func startLetterPeer(t *testing.T, c Config, initial string) *letterPeer {
	p := &letterPeer{set: letters(initial)}
	p.running = start(t, c, func(r *Router) {
		var err error
		p.sender, err = r.Join("letters", p)
		require.NoError(t, err)
	})
	return p
}

func (*letterPeer) OnUnicast(peer.Name, []byte) error                        { return nil }
func (p *letterPeer) OnBroadcast(_ peer.Name, m []byte) (gossip.Data, error) { return p.OnGossip(m) }
func (*letterPeer) OnPeerGone(peer.Name)                                     {}

func (p *letterPeer) OnGossip(msg []byte) (gossip.Data, error) {
	p.add(string(msg))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.received = append(p.received, msg...)
	return nil, nil
}

func (p *letterPeer) State() gossip.Data {
	p.mu.Lock()
	defer p.mu.Unlock()
	return letterState{p.set}
}

func (p *letterPeer) add(more string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.set = p.set.Merge(letters(more)).(letters)
}

// receivedAfter waits, and returns the letters that have arrived since its previous call.
func (p *letterPeer) receivedAfter(d time.Duration) string {
	time.Sleep(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	got := string(p.received)
	p.received = nil
	return got
}

func TestAntiEntropySendsOnlyDifferences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		a := startLetterPeer(t, inMemory(n, 1), "abc")
		synctest.Wait()
		b := startLetterPeer(t, inMemory(n, 2, 1), "bcd")
		require.Equal(t, "a", b.receivedAfter(time.Second))
		require.Equal(t, "d", a.receivedAfter(0))
		require.Empty(t, b.receivedAfter(5*time.Minute))

		a.add("e")
		require.Equal(t, "e", b.receivedAfter(a.cfg.GossipInterval))

		a.add("f")
		require.NoError(t, a.Leave(t.Context()))
		require.Equal(t, "abcdef", b.receivedAfter(time.Second), "a leaving peer cannot wait for a pull")
	})
}

func TestLargeUpdate(t *testing.T) {
	update := strings.Repeat("d", sendq.MaxUpdate)
	for name, c := range map[string]struct {
		sender, receiver string // initial states
		old, broadcast   bool
		want             string
	}{
		"both have digests":     {sender: "abc", receiver: "abc", want: "d"},
		"sender has joined":     {receiver: "abc", want: "d"},
		"receiver pulled all":   {sender: "abc", want: update},
		"neither has a digest":  {want: update},
		"Weave Net receiver":    {sender: "abc", receiver: "abc", old: true, want: update},
		"broadcast, not gossip": {sender: "abc", receiver: "abc", broadcast: true, want: update},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			a := startLetterPeer(t, inMemory(n, 1), c.sender)
			synctest.Wait()
			cfg, send := inMemory(n, 2, 1), a.sender.Gossip
			if c.old {
				cfg = old(cfg)
			}
			if c.broadcast {
				send = a.sender.Broadcast
			}
			b := startLetterPeer(t, cfg, c.receiver)
			b.receivedAfter(time.Second)
			a.add(update)
			send(letters(update))
			require.Equal(t, len(c.want), len(b.receivedAfter(10*time.Millisecond)), name)
		})
	}
}

func TestLargeResponseIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		state := strings.Repeat("a", 2*sendq.MaxUpdate)
		startLetterPeer(t, inMemory(n, 1), state)
		synctest.Wait()
		require.Equal(t, state, startLetterPeer(t, inMemory(n, 2, 1), "b").receivedAfter(time.Second))
	})
}

func TestNewPeerFetchesOneCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		for i := 1; i <= 4; i++ {
			startLetterPeer(t, inMemory(n, i, 1), "abc")
		}
		time.Sleep(10 * time.Second)
		require.Equal(t, "abc", startLetterPeer(t, inMemory(n, 5, 1, 2, 3, 4), "").receivedAfter(time.Minute))
	})
}

func TestUnansweredPullTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		p := startLetterPeer(t, inMemory(n, 1), "")
		synctest.Wait()
		joinDelta(t, n, name(9)).send(t, wire.ChannelMessage(wire.DeltaOffer, "letters", wire.DigestHash([]byte("xyz"))))
		time.Sleep(100 * time.Millisecond)
		startLetterPeer(t, inMemory(n, 2, 1), "abc")
		require.Empty(t, p.receivedAfter(pullTimeout/2))
		require.Equal(t, "abc", p.receivedAfter(pullTimeout))
	})
}

// When two peers dial each other, the connection that carried the pull may be the one that is closed.
func TestPullMovesOnWhenConnectionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		p := startLetterPeer(t, inMemory(n, 1), "")
		synctest.Wait()
		asked := joinDelta(t, n, name(9))
		asked.send(t, wire.ChannelMessage(wire.DeltaOffer, "letters", wire.DigestHash([]byte("xyz"))))
		time.Sleep(100 * time.Millisecond)
		startLetterPeer(t, inMemory(n, 2, 1), "abc")
		require.Empty(t, p.receivedAfter(pullTimeout/10))
		require.NoError(t, asked.Close())
		require.Equal(t, "abc", p.receivedAfter(pullTimeout/10))
	})
}

func TestPullWaitsWhileBytesArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		p := startLetterPeer(t, inMemory(n, 1), "")
		synctest.Wait()
		slow := joinDelta(t, n, name(9))
		slow.send(t, wire.ChannelMessage(wire.DeltaOffer, "letters", wire.DigestHash([]byte("xyz"))))
		time.Sleep(100 * time.Millisecond)
		startLetterPeer(t, inMemory(n, 2, 1), "abc")
		filler := wire.EncodeMessage(wire.TagGossip, "other", name(9), 0, make([]byte, minPullProgress))
		for range maxPullTime/time.Second - 1 {
			slow.send(t, filler)
			require.Empty(t, p.receivedAfter(time.Second))
		}
		require.Equal(t, "abc", p.receivedAfter(time.Second))
	})
}

func TestWeaveNetNeighbourGetsCompleteState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		startLetterPeer(t, inMemory(n, 1), "abc")
		synctest.Wait()
		c := join(t, n, name(9), 1)
		require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Second)))
		for want := wire.EncodeMessage(wire.TagGossip, "letters", name(1), 0, []byte("abc")); ; {
			msg, err := c.s.In.Next()
			if require.NoError(t, err); bytes.Equal(msg, want) {
				break
			}
		}
		require.Equal(t, "abc", startLetterPeer(t, old(inMemory(n, 2, 1)), "a").receivedAfter(time.Second))
	})
}

func TestStatePassesPeerWithoutChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		n.Cut(host(2), host(3))
		start(t, inMemory(n, 1))
		startLetterPeer(t, inMemory(n, 2, 1), "abc")
		require.Contains(t, startLetterPeer(t, inMemory(n, 3, 1), "x").receivedAfter(5*time.Minute), "abc")
	})
}

func TestRelayPullsEachStateOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		relay := start(t, inMemory(n, 1))
		startLetterPeer(t, inMemory(n, 2, 1), "")
		time.Sleep(time.Second)
		c := joinAs(t, n, wire.Features{Name: name(9), ConnID: 1, Delta: true})
		for range 2 {
			for _, state := range []string{"a", "a", "b", "a"} {
				c.send(t, wire.ChannelMessage(wire.DeltaOffer, "letters", wire.DigestHash([]byte(state))))
			}
			time.Sleep(relay.cfg.GossipInterval)
		}
		require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Millisecond)))
		pulls := 0
		for msg, err := c.s.In.Next(); err == nil; msg, err = c.s.In.Next() {
			if bytes.Equal(msg, wire.ChannelMessage(wire.DeltaPull, "letters", nil)) {
				pulls++
			}
		}
		require.Equal(t, 4, pulls)
	})
}
