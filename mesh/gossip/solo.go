package gossip

import (
	"context"

	"github.com/overweave/overweave/mesh/peer"
)

// SoloBus returns a bus whose only member is the named peer. Use it to run a component on a single
// host with the same code as in a cluster. The bus starts no goroutines and never calls a receiver.
// It does not check whether a channel is taken.
func SoloBus(name peer.Name) SizedBus {
	return soloBus{self: Member{Name: name, UID: peer.NewUID()}}
}

type soloBus struct{ self Member }

func (b soloBus) Join(string, Receiver) (Sender, error) { return soloSender{}, nil }

func (b soloBus) Self() Member { return b.self }

func (b soloBus) Member(name peer.Name) (Member, bool) {
	if name != b.self.Name {
		return Member{}, false
	}
	return b.self, true
}

func (b soloBus) Members() []Member { return []Member{b.self} }

func (b soloBus) ExpectedPeers() int { return 1 }

// soloSender discards all messages, because no other peer could receive them.
type soloSender struct{}

func (soloSender) Unicast(context.Context, peer.Name, []byte) error { return ErrUnreachable }

func (soloSender) Broadcast(Data) {}

func (soloSender) Gossip(Data) {}

func (soloSender) Close() error { return nil }
