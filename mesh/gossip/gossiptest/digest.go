package gossiptest

import (
	"bytes"
	"errors"

	"github.com/overweave/overweave/mesh/gossip"
)

// An offer stands for a whole exchange of digests, which is lost or delayed like a single message.
type offer struct{}

func (offer) Encode() [][]byte              { return [][]byte{nil} }
func (offer) Merge(gossip.Data) gossip.Data { return offer{} }

// pull delivers the parts of a neighbour's state that the channel's receiver lacks.
func (c *channel) pull(state gossip.DigestData) (err error) {
	var missing gossip.Data = state
	if ours, theirs := digestOf(c.receiver.State()), digestOf(state); len(ours) > 0 && len(theirs) > 0 {
		if bytes.Equal(ours, theirs) {
			return nil
		}
		if missing, err = state.Diff(ours); missing == nil || err != nil {
			return err
		}
	}
	for _, m := range missing.Encode() {
		if len(m) <= gossip.MaxMessage {
			err = errors.Join(err, c.onGossip(bytes.Clone(m)))
			continue
		}
		c.node.bus.mu.Lock()
		c.node.bus.stats.Oversized++
		c.node.bus.mu.Unlock()
	}
	return err
}

// digestOf returns the digest of a state, or nil if it has no usable digest.
func digestOf(state gossip.Data) []byte {
	if d, ok := state.(gossip.DigestData); ok {
		if digest := d.Digest(); len(digest) <= gossip.MaxDigest {
			return digest
		}
	}
	return nil
}
