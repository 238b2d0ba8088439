// Package solo provides the bus of a peer that is always alone. Engines use it if their
// configuration has no bus, so that one host and a cluster run the same code.
package solo

import (
	"context"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Bus returns a bus whose only member is the named peer. The bus never calls a receiver. It serves
// one engine, so it does not check whether a channel is taken.
func Bus(name peer.Name) gossip.SizedBus {
	return bus{self: gossip.Member{Name: name, UID: peer.NewUID()}}
}

type bus struct{ self gossip.Member }

func (b bus) Join(string, gossip.Receiver) (gossip.Sender, error) { return sender{}, nil }

func (b bus) Self() gossip.Member { return b.self }

func (b bus) Member(name peer.Name) (gossip.Member, bool) {
	if name != b.self.Name {
		return gossip.Member{}, false
	}
	return b.self, true
}

func (b bus) Members() []gossip.Member { return []gossip.Member{b.self} }

func (b bus) ExpectedPeers() int { return 1 }

// sender discards all messages, because no other peer could receive them.
type sender struct{}

func (sender) Unicast(context.Context, peer.Name, []byte) error { return gossip.ErrUnreachable }

func (sender) Broadcast(gossip.Data) {}

func (sender) Gossip(gossip.Data) {}

func (sender) Close() error { return nil }
