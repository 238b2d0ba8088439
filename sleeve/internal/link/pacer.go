package link

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

const (
	// Unused time of the uplink is made up for with a burst, which waits in the modem for as long. A host
	// that is short of CPU time sends late again and again, and would lose a fifth of the rate with idleCredit.
	idleCredit = 20 * time.Millisecond // if no frames were waiting
	lateCredit = 40 * time.Millisecond // if they were

	// minPause keeps a fast uplink from costing a wake-up and a system call for each frame.
	minPause = 2 * time.Millisecond

	// Probes never wait, so on a very slow uplink they could take the whole rate, and frames would
	// starve. They therefore count for at most probeShare of the rate, with bursts of maxProbeDebt.
	probeShare   = 0.75
	maxProbeDebt = time.Second
)

// A Pacer limits the rate at which all links of an overlay send. It is safe for concurrent use.
//
// Frames wait in a fair queue before they are encrypted, where their flows are still visible and they
// can get ECN marks. The rate is charged afterwards, with the datagrams that the sockets have
// accepted. Probes skip the queue, and delay the next frames instead.
type Pacer struct {
	bitsPerSecond float64
	created       time.Time
	wakeup        chan struct{} // signals that the queue is no longer empty
	counters      fq.Counters

	mu          sync.Mutex
	queue       *fq.Queue
	forwarding  bool      // the frames of a turn are being sent
	busyUntil   time.Time // when the uplink will have sent everything that was charged
	probesUntil time.Time // the same for the probes, at their share of the rate
	bypassing   []*byte   // the first byte of the frames in each current call of Bypass
}

// NewPacer returns a Pacer for a positive rate. Frames wait until Start is called.
func NewPacer(bitsPerSecond int64) *Pacer {
	return &Pacer{
		bitsPerSecond: float64(bitsPerSecond),
		created:       time.Now(),
		wakeup:        make(chan struct{}, 1),
		queue:         fq.ForUplink(bitsPerSecond),
	}
}

// now is like time.Now, but reads only the monotonic clock. Without a vDSO, each clock costs a system call.
func (p *Pacer) now() time.Time { return p.created.Add(time.Since(p.created)) }

// Start starts the goroutine that sends the frames. stop waits for it to exit.
func (p *Pacer) Start() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { p.run(ctx) })

	return func() {
		cancel()
		running.Wait()
	}
}

func (p *Pacer) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()

	for ctx.Err() == nil {
		pause, empty := p.takeTurn()
		switch {
		case empty:
			select {
			case <-p.wakeup:
			case <-ctx.Done():
			}
		case pause > 0 && pause <= idleCredit: // too short to delay a stop, and cheaper than a timer
			time.Sleep(max(pause, minPause))
		case pause > 0:
			timer.Reset(pause)
			select {
			case <-timer.C:
			case <-ctx.Done():
			}
		default:
			p.queue.Forward() // without the lock, because a link may send further frames
			p.endTurn()
		}
	}
}

// takeTurn selects the next frames, unless the queue is empty or the uplink needs a pause.
func (p *Pacer) takeTurn() (pause time.Duration, empty bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.queue.Empty() {
		return 0, true
	}
	now := p.now()
	if p.busyUntil.After(now) {
		return p.busyUntil.Sub(now), false
	}

	p.limitCredit(now, lateCredit)
	credit := now.Sub(p.busyUntil)
	p.queue.Take(now, int(credit.Seconds()*p.bitsPerSecond/8))
	p.forwarding = true
	return 0, false
}

func (p *Pacer) endTurn() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.queue.Release()
	p.forwarding = false
}

// add copies frames into the queue. It returns false if they must be sent at once instead.
func (p *Pacer) add(from *fq.Source, frames []overlay.Frame) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if slices.Contains(p.bypassing, firstByte(frames)) {
		return false
	}

	now := p.now()
	if p.queue.Empty() {
		p.limitCredit(now, idleCredit)
		chans.Wake(p.wakeup)
	}
	p.queue.Add(now, from, frames)
	return true
}

// Bypass calls send, and lets the frames skip the queue of the link that send passes them to. It is for
// the envelopes of a session, which hold either probes or frames that have waited already. They are
// recognized by their memory, because a workload could imitate their content. p may be nil.
func (p *Pacer) Bypass(frames []overlay.Frame, send func([]overlay.Frame)) {
	first := firstByte(frames)
	if p == nil || first == nil {
		send(frames)
		return
	}

	p.mu.Lock()
	p.bypassing = append(p.bypassing, first)
	p.mu.Unlock()

	send(frames)

	p.mu.Lock()
	i := slices.Index(p.bypassing, first)
	p.bypassing = slices.Delete(p.bypassing, i, i+1)
	p.mu.Unlock()
}

func firstByte(frames []overlay.Frame) *byte {
	if len(frames) == 0 || len(frames[0].Data) == 0 {
		return nil
	}
	return &frames[0].Data[0]
}

// charge accounts for datagrams that have been sent.
func (p *Pacer) charge(sent []udp.Message) {
	bytes := 0
	for i := range sent {
		// A datagram without an address goes via a relay. Its envelopes are charged instead.
		if remote := sent[i].Remote.Addr(); remote.IsValid() {
			bytes += overlay.HeaderLen + udp.Overhead(remote) + len(sent[i].Data)
		}
	}
	cost := time.Duration(float64(8*bytes) / p.bitsPerSecond * float64(time.Second))

	p.mu.Lock()
	defer p.mu.Unlock()

	if !p.forwarding {
		now := p.now()
		p.limitCredit(now, lateCredit)
		cost = p.limitProbes(now, cost)
	}
	p.busyUntil = p.busyUntil.Add(cost)
}

func (p *Pacer) limitCredit(now time.Time, credit time.Duration) {
	p.busyUntil = later(p.busyUntil, now.Add(-credit))
}

// limitProbes returns the part of the cost of probes that is within their share of the rate.
func (p *Pacer) limitProbes(now time.Time, cost time.Duration) time.Duration {
	start := later(p.probesUntil, now)
	share := min(time.Duration(float64(cost)/probeShare), maxProbeDebt-start.Sub(now))
	p.probesUntil = start.Add(share)
	return time.Duration(float64(share) * probeShare)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Status returns the counters of the queue. They are zero if p is nil.
func (p *Pacer) Status() overlay.QueueStatus {
	if p == nil {
		return overlay.QueueStatus{}
	}
	return p.counters.Status()
}

// InitPacing sets the function that sends the link's frames when their turn has come. It must be called
// after Init. The function is also called after the link has stopped.
func (l *Base) InitPacing(send func([]overlay.Frame)) {
	if p := l.Local.Pacer; p != nil {
		l.paced = fq.Source{Forward: send, Counters: &p.counters}
	}
}

// Paced reports whether the link must pass its frames to Pace.
func (l *Base) Paced() bool { return l.Local.Pacer != nil && !l.Stopped() }

// Pace sends frames when the uplink has room for them. It does not wait for that, and does not retain them.
func (l *Base) Pace(frames []overlay.Frame) {
	queued := l.Local.Pacer.add(&l.paced, frames)
	if !queued {
		l.paced.Forward(frames)
	}
}
