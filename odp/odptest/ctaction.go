package odptest

import (
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/odp"
)

// This file applies the CT and CTClear actions to a packet.

// errZoneFull ends the actions of a packet whose connection would exceed the limit of its zone.
var errZoneFull = errors.New("odptest: conntrack zone is full")

// unsupported returns the error for a part of connection tracking that the fake does not model.
func unsupported(feature string) error {
	return fmt.Errorf("odptest: conntrack: %s is not supported", feature)
}

// An association ties a packet to its connection. Later CT actions in the same zone reuse the
// association, so that a packet changes its connection's state only once.
type association struct {
	conn  *connection // nil if the packet is untracked or invalid
	state odp.CTState
}

func (a association) isReply() bool { return a.state&odp.CTReply != 0 }

// track applies a CT action.
func (k *Kernel) track(p *packet, a odp.CT) error {
	switch {
	case k.conntrack.incomplete != nil:
		return k.conntrack.incomplete
	case a.NAT != nil:
		return unsupported("NAT")
	case a.Helper != "":
		return unsupported("the helper " + a.Helper)
	case a.Timeout != "":
		return unsupported("the timeout policy " + a.Timeout)
	}

	d, err := parseDatagram(p.frame)
	if err != nil {
		return err
	}
	p.frame = p.frame[:d.end] // Linux removes the Ethernet padding

	if !k.conntrack.reuse(p, d, a) {
		p.ct, err = k.conntrack.receive(d, a.Zone)
		if err != nil {
			return err
		}
		p.setConntrackKeys(a.Zone)
	}

	if !a.Commit || p.ct.conn == nil {
		return nil
	}
	if err := k.conntrack.commit(p.ct.conn, k.zoneLimit(int32(a.Zone))); err != nil {
		return err
	}
	p.markConnection(a)
	return nil
}

// reuse reports whether an earlier CT action has already tracked the packet as this action would. For
// ForceCommit, it also deletes a connection that runs in the opposite direction.
func (t *conntrack) reuse(p *packet, d datagram, a odp.CT) bool {
	tracked := true
	if p.ct.conn == nil {
		// A packet that returns from user space has lost its association, but its key still shows
		// that it was tracked.
		state, _ := p.metadata[keyType(odp.CTState(0))].(odp.CTState)
		zone, _ := p.metadata[keyType(odp.CTZone(0))].(odp.CTZone)
		tracked = state&(odp.CTTracked|odp.CTInvalid) == odp.CTTracked && uint16(zone) == a.Zone

		if tracked || (a.ForceCommit && state == 0) {
			p.ct = t.find(a.Zone, d.tuple)
		}
	}

	if p.ct.conn == nil || p.ct.conn.id.zone != a.Zone {
		return false
	}
	if a.ForceCommit && p.ct.isReply() {
		t.remove(p.ct.conn)
		return false
	}
	return tracked
}

// setConntrackKeys describes the packet's association in its metadata, where flows can match it.
func (p *packet) setConntrackKeys(zone uint16) {
	p.setMetadata(p.ct.state, odp.CTZone(zone), odp.CTMark(0), odp.CTLabels{})
	delete(p.metadata, keyType(odp.CTTupleIPv4{}))
	delete(p.metadata, keyType(odp.CTTupleIPv6{}))

	if c := p.ct.conn; c != nil {
		p.setMetadata(c.mark, c.labels, c.id.key())
	}
}

// markConnection sets the bits of the mark and of the labels that a committing action selects.
func (p *packet) markConnection(a odp.CT) {
	c := p.ct.conn
	if mark := c.mark&^a.MarkMask | a.Mark; mark != c.mark {
		c.mark = mark
		p.setMetadata(mark)
	}

	if a.LabelsMask == (odp.CTLabels{}) {
		return
	}
	for i, mask := range a.LabelsMask {
		c.labels[i] = c.labels[i]&^mask | a.Labels[i]
	}
	p.setMetadata(c.labels)
}

// untrack applies a CTClear action.
func (p *packet) untrack() {
	p.ct = association{}
	p.setConntrackKeys(0)
}

// mayTrack reports whether actions can send a packet through connection tracking, either directly or
// by way of another flow.
func mayTrack(actions []odp.Action) bool {
	return slices.ContainsFunc(actions, func(action odp.Action) bool {
		switch a := action.(type) {
		case odp.CT, odp.Recirc:
			return true
		case odp.Clone:
			return mayTrack(a)
		case odp.DecTTL:
			return mayTrack(a)
		case odp.Sample:
			return a.Probability > 0 && mayTrack(a.Actions)
		case odp.CheckPktLen:
			return mayTrack(a.Greater) || mayTrack(a.LessEqual)
		}
		return false
	})
}
