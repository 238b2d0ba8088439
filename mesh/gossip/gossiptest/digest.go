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
func (c *channel) pull(from *channel, state gossip.DigestData) (err error) {
	missing := from.diff(state, c.digestOf(c.receiver.State()))
	if missing == nil {
		return nil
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

// diff returns the parts of a state that a peer with the given digest may lack.
func (c *channel) diff(state gossip.DigestData, theirs []byte) gossip.Data {
	ours := c.digestOf(state)
	if len(ours) == 0 || len(theirs) == 0 {
		return state
	}
	if bytes.Equal(ours, theirs) {
		return nil
	}
	var missing gossip.Data = state
	c.guard(func() error {
		diff, err := state.Diff(theirs)
		if err == nil {
			missing = diff
		}
		return err
	})
	return missing
}

// digestOf returns the digest of a state, or nil if it has no usable digest.
func (c *channel) digestOf(state gossip.Data) (digest []byte) {
	if d, ok := state.(gossip.DigestData); ok {
		c.guard(func() error { digest = d.Digest(); return nil })
	}
	if len(digest) > gossip.MaxDigest {
		return nil
	}
	return digest
}
