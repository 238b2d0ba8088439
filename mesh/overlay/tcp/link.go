package tcp

import (
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/link/runner"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// maxMessage is how many bytes of records one message holds, unless a single record is longer.
	maxMessage = 16 << 10
	// minQueue holds the segments of one GSO frame with their headers. The queue holds half a window more.
	minQueue = 80 << 10
	// receiveBatch is how many frames are passed to the switch at a time.
	receiveBatch = 64
)

var errSilent = errors.New("no answer over the TCP connection")

var batches = sync.Pool{New: func() any { return new([receiveBatch]overlay.Frame) }}

// link is the local end of the TCP path to a neighbour.
type link struct {
	params  overlay.Params
	created time.Time

	runner.Runner
	// guarded by Mu
	confirmed, active bool
	established       bool // Established has been reported
	reportedUp        bool // since the link was last activated
	machine           machine
	queue             []byte // records; those before head have been sent
	head              int
	sent, received    overlay.Counter
	drops             map[string]uint64
}

var _ overlay.FallbackLink = (*link)(nil)

func newLink(p overlay.Params) *link {
	l := &link{params: p, created: time.Now()}
	l.Init()
	return l
}

func (l *link) now() time.Duration { return time.Since(l.created) }

// Confirm implements [overlay.Link].
func (l *link) Confirm() {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	l.confirmed = true
	l.notify()
}

// SetActive implements [overlay.FallbackLink].
func (l *link) SetActive(active bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if active == l.active {
		return
	}
	l.active, l.reportedUp = active, false
	if active {
		l.machine.activate(l.now())
	}
	l.notify()
}

// notify wakes the link's goroutine, and starts it when the link first becomes active. The caller holds Mu.
func (l *link) notify() {
	if l.confirmed && l.active {
		runner.Start(&l.Runner, l.tick, l.params.Report)
	}
	l.Wake()
}

// tick sends the periodic probes, and returns an event if the state has changed. See [runner.Start].
func (l *link) tick(now time.Time, buf []overlay.Event) ([]overlay.Event, time.Time) {
	if !l.active || l.Stopped() {
		return nil, time.Time{}
	}
	if l.params.IdleInterval != nil {
		l.machine.rest = l.params.IdleInterval(false)
	}

	probe, next := l.machine.tick(now.Sub(l.created))
	if probe {
		l.probe()
	}
	events := buf[:0]
	switch up := l.machine.up; {
	case up == l.reportedUp:
	case !up:
		events = append(events, overlay.Event{Kind: overlay.OnHold, Err: errSilent})
	case l.established:
		events = append(events, overlay.Event{Kind: overlay.Healthy})
	default:
		events, l.established = append(events, overlay.Event{Kind: overlay.Established}), true
	}
	l.reportedUp = l.machine.up
	return events, l.created.Add(next)
}

// probe sends a probe behind the frames that were sent so far. The caller holds Mu.
func (l *link) probe() {
	l.params.SendBulk(tagProbe, l.machine.probe(l.now()).append(make([]byte, 0, markLen)))
}

// Send implements [overlay.Link].
func (l *link) Send(frames []overlay.Frame) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if l.machine.resting() {
		l.Wake()
	}

	for i := range frames {
		f := &frames[i]
		if len(l.queue)-l.head >= maxMessage {
			l.flush()
		}
		switch {
		case !l.confirmed || !l.active || l.Stopped():
			l.drop("closed")
		case len(f.Data) < overlay.HeaderLen:
			l.drop("short")
		case len(f.Data) > maxFrame:
			l.drop("too_big")
		case f.Hops >= maxHops:
			l.drop("too_many_hops")
		case len(l.queue)-l.head+len(f.Data) > minQueue+l.machine.window/2:
			l.drop("queue_full")
		default:
			l.queue = appendRecord(l.queue, f)
			l.sent.Frames++
			l.sent.Bytes += uint64(len(f.Data))
		}
	}
	l.flush()
}

// drop counts a dropped frame or message. The caller holds Mu.
func (l *link) drop(reason string) {
	if l.drops == nil {
		l.drops = map[string]uint64{}
	}
	l.drops[reason]++
}

// flush sends queued records while the window has room. The caller holds Mu.
func (l *link) flush() {
	for l.head < len(l.queue) && l.machine.room() > 0 && !l.Stopped() {
		rest := l.queue[l.head:]
		n, limit := recordLen(rest), min(maxMessage, l.machine.window/4)
		for n < len(rest) && n+recordLen(rest[n:]) <= limit {
			n += recordLen(rest[n:])
		}
		l.params.SendBulk(tagFrames, rest[:n])
		if l.head += n; l.machine.wrote(n) {
			l.probe()
		}
	}
	switch {
	case !l.active && l.head == len(l.queue):
		l.queue, l.head = nil, 0
	case l.head >= len(l.queue)/2: // moves each byte at most once on average
		l.queue, l.head = l.queue[:copy(l.queue, l.queue[l.head:])], 0
	}
}

// Control implements [overlay.Link]. A link receives frames and answers probes whether it is active or
// not, because the two ends notice the failure of other links at different times.
func (l *link) Control(tag byte, payload []byte) {
	if !l.Calls.Begin() {
		return
	}
	defer l.Calls.End()
	l.Mu.Lock()
	if !l.confirmed {
		l.Mu.Unlock()
		return
	}
	l.machine.heard()
	if tag == tagFrames {
		l.Mu.Unlock()
		l.receive(payload)
		return
	}
	defer l.Mu.Unlock()
	switch k, ok := parseMark(payload); {
	case ok && tag == tagProbe:
		_ = l.params.SendControl(tagAck, payload) // an error ends the connection
	case ok && tag == tagAck:
		l.machine.acknowledged(l.now(), k)
		l.flush()
		if l.active && l.machine.up != l.reportedUp {
			l.notify()
		}
	}
}

// receive passes the frames of a message to the switch, up to the first malformed record.
func (l *link) receive(records []byte) {
	batch := batches.Get().(*[receiveBatch]overlay.Frame)
	for ok := true; ok && len(records) > 0; {
		frames := batch[:0]
		for ok && len(records) > 0 && len(frames) < receiveBatch {
			var f overlay.Frame
			if f, records, ok = parseRecord(records); ok {
				frames = append(frames, f)
			}
		}
		l.count(frames, ok)
		if len(frames) > 0 {
			l.params.Receive(frames)
		}
		clear(frames)
	}
	batches.Put(batch)
}

func (l *link) count(received []overlay.Frame, wellFormed bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	for i := range received {
		l.received.Frames++
		l.received.Bytes += uint64(len(received[i].Data))
	}
	if !wellFormed {
		l.drop("malformed")
	}
}

// Status implements [overlay.Link].
func (l *link) Status() overlay.LinkStatus {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	st := overlay.LinkStatus{
		Overlay: Name, Fallback: true, Encrypted: l.params.Key != nil, Established: l.active && l.machine.up,
		MTU: maxFrame - overlay.HeaderLen, Remote: l.params.RemoteAddr, RTT: l.machine.rtt,
		Sent: l.sent, Received: l.received, Drops: maps.Clone(l.drops),
	}
	switch {
	case !l.active:
		st.Reason = "on standby"
	case !l.machine.up:
		st.Reason = errSilent.Error()
	}
	return st
}

// Close implements [overlay.Link].
func (l *link) Close() {
	l.Stop(func() { l.Update(func(time.Time) { l.queue, l.head = nil, 0 }) })
}
