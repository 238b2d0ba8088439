package gossiptest

import (
	"bytes"
	"errors"

	"github.com/overweave/overweave/mesh/gossip"
)

// maxUpdate is the size in bytes above which a mesh.Router compares digests instead of sending an update.
const maxUpdate = 32 << 10

// encodeOffer returns the message that stands for a whole exchange of digests, which is lost or delayed as a unit.
func encodeOffer() [][]byte { return [][]byte{nil} }

// encodeUpdate returns the messages of an update, or offers the state in place of a large update.
func (c *channel) encodeUpdate(data gossip.Data) [][]byte {
	messages, size := data.Encode(), 0
	for _, m := range messages {
		size += len(m)
	}
	if size <= maxUpdate || !c.digests.Load() {
		return messages
	}
	c.node.bus.mu.Lock()
	defer c.node.bus.mu.Unlock()
	c.sendState(c.someNeighbours)
	return nil
}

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
