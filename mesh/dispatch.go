package mesh

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/internal/identity"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A dispatcher routes received messages to their consumers. It runs on the connections' goroutines.
type dispatcher struct {
	*core
	table      *connTable
	members    *membership
	channels   *channelSet
	surrogates *surrogates
	names      *nameGuard
	restarts   *restarts

	unknownTags, unrouted atomic.Uint64
}

// dispatch handles one message. An error ends the connection, so errors of applications are never
// returned.
func (d *dispatcher) dispatch(n *neighbour, tag byte, body []byte) error {
	switch tag {
	case 1, 2, 3, vswitch.ControlTag: // tags 1 to 3 are the control messages of Weave Net's sleeve
		if n.bundle != nil {
			n.bundle.Control(tag, body)
		}
		return nil
	case wire.TagGossip, wire.TagUnicast, wire.TagBroadcast:
		m, err := wire.ParseMessage(tag, body)
		if err != nil {
			return err
		}
		return d.dispatchGossip(n, m)
	case wire.TagDelta:
		if n.Delta {
			return d.dispatchDelta(n, body)
		}
	}
	d.unknownTags.Add(1)
	return nil
}

func (d *dispatcher) dispatchDelta(n *neighbour, body []byte) error {
	switch {
	case len(body) == 0:
		return fmt.Errorf("%w: empty delta", reason.ErrMalformed)
	case body[0] == wire.DeltaAlive:
		d.members.onAlive(n, len(body) == 1)
		return nil
	case body[0] == wire.DeltaOffer || body[0] == wire.DeltaPull:
		return d.dispatchDigest(n, body[0], body[1:])
	case body[0] == wire.DeltaRekey:
		return d.keys.receive(n, body[1:])
	case body[0] == wire.DeltaStop || body[0] == wire.DeltaStopConfirmed:
		return d.dispatchStop(n, body[0], body[1:])
	case body[0] == wire.DeltaGoodbye && len(body) > 1 && body[1] == wire.GoodbyeSurplus:
		<-d.loop.Do(func() { d.table.retire(n) })
		return nil
	case body[0] == wire.DeltaGoodbye:
		n.shed.Store(true)
		return fmt.Errorf("%w of the other end", ErrLimit)
	case body[0] == wire.DeltaDigest && n.leaf:
		n.Out.Release() // see reconcileUplinks
	}
	return d.tree.ReceiveDelta(n.tree, body[0], body[1:])
}

func (d *dispatcher) dispatchStop(n *neighbour, kind byte, body []byte) error {
	stop, err := wire.ParseStop(body)
	if err != nil {
		return err
	}
	<-d.loop.Do(func() {
		if kind == wire.DeltaStop {
			d.restarts.receive(n, stop)
		} else {
			d.restarts.confirmed(n, stop)
		}
	})
	return nil
}

func (d *dispatcher) dispatchGossip(n *neighbour, m wire.Message) error {
	isFrame := m.Tag == wire.TagUnicast && string(m.Channel) == stream.Channel
	if isFrame {
		n.MeterAsStream()
	}
	if m.Tag == wire.TagUnicast && m.Dst != d.cfg.Name {
		d.relayUnicast(n, m)
		return nil
	}
	if string(m.Channel) == wire.TopologyChannel {
		if m.Tag == wire.TagUnicast {
			return fmt.Errorf("%w: unicast on the topology channel", reason.ErrMalformed)
		}
		return d.tree.ReceiveUpdate(n.tree, m.Payload)
	}
	if isFrame && !d.cfg.NoDeltas {
		if m.Src == d.cfg.Name || d.streams.Receive(m.Src, m.Payload) != nil {
			d.unknownTags.Add(1) // the neighbour may only have relayed the frame, so it stays connected
		}
		return nil
	}
	if string(m.Channel) == identity.Channel {
		d.names.receive(n, m.Src, m.Payload) // gossip is also relayed below
	}
	if c := d.channels.named(m.Channel); c != nil {
		m.Channel, m.Payload = nil, slices.Clone(m.Payload) // the read buffer will be reused
		c.deliver(delivery{m, n.name()})
		return nil
	}

	switch m.Tag {
	case wire.TagBroadcast:
		d.relayBroadcast(n, m)
	case wire.TagGossip:
		d.relayGossip(n, m)
	}
	return nil
}

// relayUnicast forwards a unicast, unless there is no route or the route leads back to the sender.
func (d *dispatcher) relayUnicast(from *neighbour, m wire.Message) {
	next := d.sendingTo(m.Dst)
	if next == nil || next == from {
		d.unrouted.Add(1)
		return
	}
	if string(m.Channel) == stream.Channel {
		next.sendFrame(m.Src, m.Dst, m.Payload)
	} else {
		_ = next.Out.Send(wire.EncodeMessage(m.Tag, string(m.Channel), m.Src, m.Dst, m.Payload)) // Out counts drops
	}
}
