package tcp

import (
	"errors"
	"maps"
	"sync"
	"time"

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
	wake    chan struct{}  // makes run look at the state again
	running sync.WaitGroup // run, and the calls of Receive; added to with mu held and not closed

	mu                        sync.Mutex
	confirmed, active, closed bool
	started                   bool // run has been started
	established               bool // Established has been reported
	reportedUp                bool // since the link was last activated
	machine                   machine
	queue                     []byte // records; those before head have been sent
	head                      int
	sent, received            overlay.Counter
	drops                     map[string]uint64
}

var _ overlay.FallbackLink = (*link)(nil)

func newLink(p overlay.Params) *link {
	return &link{params: p, created: time.Now(), wake: make(chan struct{}, 1)}
}

func (l *link) now() time.Duration { return time.Since(l.created) }

// Confirm implements [overlay.Link].
func (l *link) Confirm() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.confirmed = true
	l.notify()
}

// SetActive implements [overlay.FallbackLink].
func (l *link) SetActive(active bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if active == l.active {
		return
	}
	l.active, l.reportedUp = active, false
	if active {
		l.machine.activate(l.now())
	}
	l.notify()
}

// notify wakes run, and starts it when the link first becomes active. The caller holds mu.
func (l *link) notify() {
	if !l.started && l.confirmed && l.active && !l.closed {
		l.started = true
		l.running.Go(l.run)
	}
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// run sends the periodic probes and reports changes of the state, until the link is closed.
func (l *link) run() {
	timer := time.NewTimer(probeInterval)
	defer timer.Stop()
	for {
		event, open := l.tick(timer)
		if !open {
			return
		}
		if event.Kind != 0 {
			l.params.Report(event)
		}
		select {
		case <-timer.C:
		case <-l.wake:
		}
	}
}

// tick handles the timers and sets timer for the next call. It returns the event to report, if any.
func (l *link) tick(timer *time.Timer) (e overlay.Event, open bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || !l.active {
		timer.Stop()
		return e, !l.closed
	}
	now := l.now()
	probe, next := l.machine.tick(now)
	if probe {
		l.probe()
	}
	timer.Reset(next - now)
	switch up := l.machine.up; {
	case up == l.reportedUp:
	case !up:
		e = overlay.Event{Kind: overlay.OnHold, Err: errSilent}
	case l.established:
		e.Kind = overlay.Healthy
	default:
		e.Kind, l.established = overlay.Established, true
	}
	l.reportedUp = l.machine.up
	return e, true
}

// probe sends a probe behind the frames that were sent so far. The caller holds mu.
func (l *link) probe() {
	l.params.SendBulk(tagProbe, l.machine.probe(l.now()).append(make([]byte, 0, markLen)))
}

// Send implements [overlay.Link].
func (l *link) Send(frames []overlay.Frame) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range frames {
		f := &frames[i]
		if len(l.queue)-l.head >= maxMessage {
			l.flush()
		}
		switch {
		case !l.confirmed || !l.active || l.closed:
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

// drop counts a dropped frame or message. The caller holds mu.
func (l *link) drop(reason string) {
	if l.drops == nil {
		l.drops = map[string]uint64{}
	}
	l.drops[reason]++
}

// flush sends queued records while the window has room. The caller holds mu.
func (l *link) flush() {
	for l.head < len(l.queue) && l.machine.room() > 0 && !l.closed {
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
	l.mu.Lock()
	if !l.confirmed || l.closed {
		l.mu.Unlock()
		return
	}
	l.machine.heard()
	if tag == tagFrames {
		l.running.Add(1)
		defer l.running.Done()
		l.mu.Unlock()
		l.receive(payload)
		return
	}
	defer l.mu.Unlock()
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
	l.mu.Lock()
	defer l.mu.Unlock()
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
	l.mu.Lock()
	defer l.mu.Unlock()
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
	l.mu.Lock()
	l.closed, l.queue, l.head = true, nil, 0
	l.notify()
	l.mu.Unlock()
	l.running.Wait()
}
