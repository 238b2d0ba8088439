package flowlog

import (
	"time"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

// tracker turns scans of the conntrack table and its destroy events into updates. It has no sockets
// and no clock.
//
// Events alone are not enough: the kernel destroys the entry of a TCP connection two minutes after
// the connection has closed, and sends nothing while a long connection is open. Scans alone would
// miss the entries that come and go between two scans.
type tracker struct {
	selects func(*Record) bool
	report  func(Update)
	max     int

	known map[conntrack.Key]*connection
	// destroyed holds the entries that were destroyed during the current scan. The kernel prepares
	// each page of a scan in advance, so the scan may still return them.
	destroyed map[conntrack.Key]struct{}
	scanning  bool
	scans     uint32    // completed
	lastScan  time.Time // when the latest completed scan started
	thisScan  time.Time
	lastID    uint64
	scratch   Update // passing a local variable to selects would allocate
}

// connection is the reported state of an entry.
type connection struct {
	id             uint64
	reply          conntrack.Tuple
	sent, received conntrack.Counters
	start, end     int64 // nanoseconds since 1970
	scan           uint32
	replied        bool
	ended          bool // the last update was sent; the entry is remembered until the kernel destroys it
}

func newTracker(c Config) *tracker {
	return &tracker{
		selects: c.Select, report: c.Report, max: c.MaxConnections,
		known: map[conntrack.Key]*connection{}, destroyed: map[conntrack.Key]struct{}{},
	}
}

func (t *tracker) beginScan(now time.Time) { t.scanning, t.thisScan = true, now }

// scanned handles an entry of the current scan.
func (t *tracker) scanned(e *conntrack.Entry) {
	if c := t.known[e.Key]; c != nil {
		c.scan = t.scans
		t.update(c, e, e.Closed(), t.thisScan)
		return
	}
	// If the table is full, the entry's destroy event will report the whole connection.
	if _, stale := t.destroyed[e.Key]; stale || e.Dying || len(t.known) >= t.max || !t.selected(e) {
		return
	}
	c := &connection{scan: t.scans}
	t.known[e.Key] = c
	if t.scans == 0 { // a previous run may have reported the traffic so far
		c.sent, c.received, c.ended = e.Sent, e.Received, e.Closed()
	}
	t.update(c, e, e.Closed(), t.thisScan)
}

// endScan ends the connections whose destroy events were lost. A scan can skip an entry while the
// table changes, so an entry must be missing twice.
func (t *tracker) endScan() {
	for k, c := range t.known {
		if t.scans-c.scan >= 2 {
			delete(t.known, k)
			t.update(c, &conntrack.Entry{Key: k, Reply: c.reply, Sent: c.sent, Received: c.received, Replied: c.replied}, true, t.thisScan)
		}
	}
	t.scanning, t.lastScan = false, t.thisScan
	t.scans++
	if len(t.destroyed) > 0 {
		t.destroyed = map[conntrack.Key]struct{}{} // releases the memory of a burst
	}
}

// destroy handles a destroy event.
func (t *tracker) destroy(e *conntrack.Entry, now time.Time) {
	if t.scanning && len(t.destroyed) < t.max {
		t.destroyed[e.Key] = struct{}{}
	}
	if c := t.known[e.Key]; c != nil {
		delete(t.known, e.Key)
		t.update(c, e, true, now)
	} else if t.scans > 0 && t.selected(e) {
		t.update(&connection{}, e, true, now)
	}
}

func (t *tracker) selected(e *conntrack.Entry) bool {
	if t.selects == nil {
		return true
	}
	t.scratch.Record = recordOf(e)
	return t.selects(&t.scratch.Record)
}

// update reports a connection if it is new or has changed.
func (t *tracker) update(c *connection, e *conntrack.Entry, ended bool, now time.Time) {
	first, active := c.id == 0, e.Sent != c.sent || e.Received != c.received
	if c.ended || !first && !active && !ended {
		return
	}
	if first {
		t.lastID++
		c.id, c.reply, c.start = t.lastID, e.Reply, e.Start
		if c.start == 0 {
			c.start = now.UnixNano()
		}
		c.end = c.start
	}
	// The latest packet arrived after the previous scan. For a connection that has ended, the
	// earliest possible time is the best estimate, because most connections are very short.
	if active && ended {
		c.end = max(c.end, t.lastScan.UnixNano())
	} else if active {
		c.end = max(c.end, now.UnixNano())
	}
	u := Update{
		Record: recordOf(e), ID: c.id, First: first,
		SentDelta: Counters(e.Sent).since(Counters(c.sent)), ReceivedDelta: Counters(e.Received).since(Counters(c.received)),
	}
	c.sent, c.received, c.replied, c.ended = e.Sent, e.Received, e.Replied, ended
	u.Start, u.End, u.Open, u.Replied = time.Unix(0, c.start), time.Unix(0, c.end), !ended, c.replied
	t.report(u)
}

// recordOf returns the addresses and counters of an entry.
func recordOf(e *conntrack.Entry) Record {
	source, destination := e.Original.Source, e.Reply.Source
	r := Record{
		Protocol: e.Original.Protocol, ICMPType: e.Original.ICMPType, Sent: Counters(e.Sent), Received: Counters(e.Received), Replied: e.Replied,
		Source:      Endpoint{Addr: source.Addr(), Port: source.Port()},
		Destination: Endpoint{Addr: destination.Addr(), Port: destination.Port()},
	}
	if e.Original.Destination != destination {
		r.Service.Addr = e.Original.Destination
	}
	if e.Reply.Destination != source {
		r.SourceNAT = e.Reply.Destination
	}
	return r
}
