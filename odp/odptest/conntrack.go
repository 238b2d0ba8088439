package odptest

import (
	"time"

	"github.com/overweave/overweave/odp"
)

// Linux's default timeouts for protocols other than TCP.
const (
	datagramTimeout  = 30 * time.Second // for ICMP and UDP
	udpStreamTimeout = 2 * time.Minute

	// An answered UDP connection that is still in use at this age counts as a stream.
	udpStreamAge = 2 * time.Second
)

// A connectionID identifies a connection by its zone and the tuple of its first packet.
type connectionID struct {
	zone uint16
	tuple
}

// A connection is an entry of the conntrack table, or a candidate that a packet carries until a CT
// action commits it.
type connection struct {
	id     connectionID
	mark   odp.CTMark
	labels odp.CTLabels
	tcp    tcpConnection

	created, expires time.Time

	committed bool // stays set after the connection's removal
	replied   bool // a valid packet has passed in the reply direction
	counted   bool // the zone had a limit when the connection was committed
}

func (c *connection) expired() bool { return !time.Now().Before(c.expires) }

func (c *connection) refresh(timeout time.Duration) { c.expires = time.Now().Add(timeout) }

// conntrack is the table of connections, which all datapaths of a network namespace share. Connections
// expire when they are next looked up, so the table needs no timer.
type conntrack struct {
	connections map[connectionID]*connection

	// incomplete is set once the fake has failed to run the actions of an executed packet. The table
	// may have lacked a connection since then.
	incomplete error
}

// invalid is the association of a packet that conntrack rejects.
var invalid = association{state: odp.CTTracked | odp.CTInvalid}

func (t *conntrack) get(id connectionID) *connection {
	c := t.connections[id]
	if c != nil && c.expired() {
		t.remove(c)
		return nil
	}
	return c
}

func (t *conntrack) remove(c *connection) {
	if t.connections[c.id] == c {
		delete(t.connections, c.id)
	}
}

// find returns the association of a packet with a committed connection, or the zero value. It does
// not update the connection.
func (t *conntrack) find(zone uint16, packet tuple) association {
	if c := t.get(connectionID{zone, packet}); c != nil {
		if c.replied {
			return association{c, odp.CTTracked | odp.CTEstablished}
		}
		return association{c, odp.CTTracked | odp.CTNew}
	}

	if reverse, ok := packet.reverse(); ok {
		if c := t.get(connectionID{zone, reverse}); c != nil {
			return association{c, odp.CTTracked | odp.CTEstablished | odp.CTReply}
		}
	}
	return association{}
}

// receive classifies a packet, and updates the state and the timeout of its connection.
func (t *conntrack) receive(d datagram, zone uint16) (association, error) {
	if !d.intact() {
		return invalid, nil
	}
	if d.isICMPError() {
		return t.relate(d, zone), nil
	}

	a := t.find(zone, d.tuple)
	if a.conn == nil {
		if !d.mayOpen() {
			return invalid, nil
		}
		a.conn = &connection{id: connectionID{zone, d.tuple}, created: time.Now()}
		a.state = odp.CTTracked | odp.CTNew
	}

	c := a.conn
	switch {
	case d.proto == odp.ProtoTCP:
		verdict, err := c.receiveSegment(parseSegment(d.payload, a.isReply()))
		if err != nil {
			return association{}, err
		}
		switch verdict {
		case segmentInvalid:
			return invalid, nil
		case segmentAborts:
			t.remove(c)
		case segmentReopens:
			t.remove(c)
			return t.receive(d, zone)
		}
	case d.proto == odp.ProtoUDP && c.replied && time.Since(c.created) > udpStreamAge:
		c.refresh(udpStreamTimeout)
	default:
		c.refresh(datagramTimeout)
	}

	if a.isReply() {
		c.replied = true
	}
	return a, nil
}

// relate classifies an ICMP error by the packet that it quotes. The error does not update the
// connection.
func (t *conntrack) relate(d datagram, zone uint16) association {
	quoted, ok := d.quoted()
	if !ok || quoted.src != d.dst {
		return invalid
	}

	// The error travels in the opposite direction to the quoted packet.
	reverse, ok := quoted.reverse()
	if !ok {
		return invalid
	}
	a := t.find(zone, reverse)
	if a.conn == nil {
		return invalid
	}

	a.state = odp.CTTracked | odp.CTRelated | a.state&odp.CTReply
	return a
}

// commit adds a connection to the table, unless the zone has reached its limit. A limit of zero
// admits any number of connections.
func (t *conntrack) commit(c *connection, limit uint32) error {
	if c.committed {
		return nil
	}
	if t.find(c.id.zone, c.id.tuple).conn != nil {
		return unsupported("committing a connection separately for two clones of a packet")
	}
	if limit > 0 && t.count(c.id.zone) >= limit {
		return errZoneFull
	}

	c.committed = true
	c.counted = limit > 0
	t.connections[c.id] = c
	return nil
}

// count returns the number of connections that count towards the limit of a zone.
func (t *conntrack) count(zone uint16) (n uint32) {
	for id, c := range t.connections {
		if id.zone == zone && c.counted && !c.expired() && !c.tcp.closed() {
			n++
		}
	}
	return n
}
