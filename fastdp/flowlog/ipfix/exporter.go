// Package ipfix exports flow records to a collector with IPFIX (RFC 7011).
//
//	conn, err := net.Dial("udp", "collector.example:4739")
//	exporter, err := ipfix.New(ipfix.Config{Writer: conn})
//	go exporter.Run(ctx)
//	recorder, err := flowlog.New(flowlog.Config{Bridge: "weave", Report: exporter.Export})
//
// Each connection yields one data record for each direction that carried packets, with delta
// counters, so a collector's sums are the traffic's totals. Names and policy rules use the
// information elements that Antrea has defined under enterprise number 56506. Collectors that do not
// know these elements skip them. Names are cut at 100 bytes.
//
// docs/protocol/weaver-flows.md lists all elements.
package ipfix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/lifecycle"
)

const (
	flushInterval = time.Second
	// templateInterval is how often the templates are repeated. UDP can lose them, and a collector
	// that restarts cannot decode records until they arrive again.
	templateInterval = 30 * time.Second
	// maxQueue limits the messages that wait for the Writer, to under 6 MB.
	maxQueue = 4096
	// maxOpen limits the connections whose counters accumulate. Further updates are sent at once.
	maxOpen = 1 << 16
	// maxIdle is how long a silent connection is remembered, in case its last update never arrives.
	maxIdle = time.Hour
)

// Config configures an [Exporter]. Only Writer is required.
type Config struct {
	// Writer receives one message of at most 1,400 bytes in each call. It is usually a UDP
	// connection. If it is a file, the result is an IPFIX file (RFC 5655).
	Writer io.Writer
	// Domain is the observation domain ID, by which the collector distinguishes the exporting hosts.
	Domain uint32
	// ActiveTimeout is the time between the records of a connection that stays open. The default is
	// one minute.
	ActiveTimeout time.Duration
}

// Exporter encodes and sends flow records. It is safe for concurrent use.
type Exporter struct {
	cfg   Config
	run   lifecycle.Run
	queue chan message

	mu       sync.Mutex
	open     map[uint64]*pending // by Update.ID
	current  message
	scratch  []byte
	sequence uint32 // data records in all previous messages, whether sent or dropped
	status   snapshot.Exporter
	failed   time.Time
}

// pending holds the traffic of an open connection that has not been exported yet.
type pending struct {
	flowlog.Update
	due      time.Time
	exported time.Time // the End of the connection's previous record, if any
}

// New returns an Exporter. It sends nothing until [Exporter.Run] is called.
func New(c Config) (*Exporter, error) {
	switch {
	case c.Writer == nil:
		return nil, errors.New("ipfix: Config.Writer is required")
	case c.ActiveTimeout < 0:
		return nil, fmt.Errorf("ipfix: Config.ActiveTimeout %v is negative", c.ActiveTimeout)
	}
	c.ActiveTimeout = cmp.Or(c.ActiveTimeout, time.Minute)
	return &Exporter{cfg: c, queue: make(chan message, maxQueue), open: map[uint64]*pending{}}, nil
}

// Export adds an update and never blocks. The deltas of an open connection accumulate until it ends
// or until the active timeout expires. Names longer than 100 bytes are truncated.
func (e *Exporter) Export(u flowlog.Update) {
	e.mu.Lock()
	defer e.mu.Unlock()
	p := e.open[u.ID]
	if p != nil {
		u.SentDelta.Add(p.SentDelta)
		u.ReceivedDelta.Add(p.ReceivedDelta)
		if p.exported.After(u.Start) {
			u.Start = p.exported // collectors divide the deltas by the record's duration
		}
	}
	switch {
	case u.Open && p != nil:
		p.Update = u
	case u.Open && len(e.open) < maxOpen:
		e.open[u.ID] = &pending{Update: u, due: time.Now().Add(e.cfg.ActiveTimeout)}
	default:
		delete(e.open, u.ID)
		e.encode(&u)
	}
}

// encode adds the data records of an update to the current message. The caller holds mu.
func (e *Exporter) encode(u *flowlog.Update) {
	for _, reverse := range []bool{false, true} {
		d := direction{u, reverse}
		if d.delta().Packets == 0 || !d.valid() {
			continue
		}
		e.scratch = d.append(e.scratch[:0])
		if !e.current.fits(e.scratch) {
			e.enqueue()
		}
		e.current.add(d.template(), e.scratch)
	}
}

// enqueue passes the current message to Run. The caller holds mu.
func (e *Exporter) enqueue() {
	m := e.current
	if m.records == 0 {
		return
	}
	m.sequence = e.sequence
	e.sequence += m.records
	e.current = message{}
	select {
	case e.queue <- m:
	default:
		e.status.Dropped += uint64(m.records)
	}
}

// flush encodes the open connections that are due at the given time, and ends the current message.
func (e *Exporter) flush(now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for id, p := range e.open {
		switch {
		case p.due.After(now):
		case p.SentDelta.Packets+p.ReceivedDelta.Packets > 0:
			e.encode(&p.Update)
			p.SentDelta, p.ReceivedDelta = flowlog.Counters{}, flowlog.Counters{}
			p.exported, p.due = p.End, now.Add(e.cfg.ActiveTimeout)
		case now.Sub(p.due) >= maxIdle:
			delete(e.open, id)
		}
	}
	e.enqueue()
}

// Run writes messages until ctx is canceled. It then writes the traffic that has accumulated, and
// returns nil. Failed writes are counted and not repeated. Run may be called only once.
func (e *Exporter) Run(ctx context.Context) error {
	if err := e.run.Begin(); err != nil {
		return fmt.Errorf("ipfix: %w", err)
	}
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	var announced time.Time // when the templates were last written
	send := func(m message) {
		if time.Since(announced) >= templateInterval {
			announced = time.Now()
			e.write(templates(m.sequence))
		}
		if !e.write(m) {
			announced = time.Time{} // the collector may be restarting
		}
	}
	for {
		select {
		case m := <-e.queue:
			send(m)
		case now := <-tick.C:
			e.flush(now)
		case <-ctx.Done():
			e.flush(time.Now().Add(e.cfg.ActiveTimeout))
			for range len(e.queue) {
				send(<-e.queue)
			}
			return nil
		}
	}
}

func (e *Exporter) write(m message) (ok bool) {
	_, err := e.cfg.Writer.Write(m.finish(time.Now(), e.cfg.Domain))
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil {
		e.status.Dropped += uint64(m.records)
		e.status.Fault, e.failed = err.Error(), time.Now()
		return false
	}
	e.status.Exported += uint64(m.records)
	return true
}

// Status returns the counters of the Exporter.
func (e *Exporter) Status() snapshot.Exporter {
	e.mu.Lock()
	defer e.mu.Unlock()
	// A UDP socket reports an unreachable collector only on every other write, so a successful write
	// does not clear the fault.
	if time.Since(e.failed) > time.Minute {
		e.status.Fault = ""
	}
	return e.status
}
