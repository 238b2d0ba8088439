package simulation

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// Each flow sends a frame every tick while the timeline is eventful, and otherwise every quietTicks
	// ticks. That is often enough to keep its link busy.
	tick       = 25 * time.Millisecond
	quietTicks = 8

	// maxFlows limits the CPU time of a seed.
	maxFlows = 8

	// A frame consists of the MAC addresses, an EtherType for experiments, the marker, and its number.
	etherType = "\x88\xb6"
	marker    = "a secret of the workloads"
	markerAt  = overlay.HeaderLen
	numberAt  = markerAt + len(marker)
	frameLen  = 64
)

// A flow is one direction of a conversation between two workloads on different hosts.
type flow struct {
	from, to *endpoint
	reverse  *flow

	began   time.Time
	lastRan time.Time // when both workloads were last seen running
	frames  []*frame
}

// A frame is the fate of one numbered frame.
type frame struct {
	*flow     // nil for a broadcast
	sent      time.Time
	arrived   time.Time   // of the first copy
	receivers []*endpoint // one for each copy
	steps     []step
}

// A step is something that a kernel has done with a frame.
type step struct {
	at   *simhost.Host
	what simhost.Step
}

func (s step) String() string { return s.at.Name + " " + string(s.what) }

// traffic sends numbered frames and records their arrival. It is safe for concurrent use.
type traffic struct {
	exposed atomic.Bool // the underlay has carried a frame unencrypted

	mu     sync.Mutex
	flows  []*flow  // the running flows
	frames []*frame // by number
	judged int      // the number of frames that have been checked
}

// converse starts a flow in each direction, unless there are enough flows already.
func (t *traffic) converse(a, b *endpoint) (started bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dropEnded()
	if len(t.flows) >= maxFlows {
		return false
	}

	there := &flow{from: a, to: b, began: time.Now()}
	back := &flow{from: b, to: a, began: time.Now(), reverse: there}
	there.reverse = back
	t.flows = append(t.flows, there, back)
	return true
}

// dropEnded forgets the flows of workloads that have stopped. The caller holds mu.
func (t *traffic) dropEnded() {
	t.flows = slices.DeleteFunc(t.flows, func(f *flow) bool { return !f.from.Plugged() || !f.to.Plugged() })
}

// send sends the next frame of each flow.
func (t *traffic) send() {
	t.mu.Lock()
	t.dropEnded()
	flows := slices.Clone(t.flows)
	t.mu.Unlock()

	for _, f := range flows {
		_, data := t.newFrame(f, f.from.MAC, f.to.MAC)
		f.from.Send(data)
	}
}

// broadcast sends one broadcast frame.
func (t *traffic) broadcast(from *endpoint) *frame {
	f, data := t.newFrame(nil, from.MAC, overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	from.Send(data)
	return f
}

func (t *traffic) newFrame(in *flow, src, dst overlay.MAC) (*frame, []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()

	data := make([]byte, frameLen)
	copy(data, string(dst[:])+string(src[:])+etherType+marker)
	binary.BigEndian.PutUint32(data[numberAt:], uint32(len(t.frames)))

	f := &frame{flow: in, sent: time.Now()}
	t.frames = append(t.frames, f)
	if in != nil {
		in.frames = append(in.frames, f)
		in.lastRan = f.sent
	}
	return f, data
}

// update changes the record of a frame. It ignores frames that have no number, such as probes.
func (t *traffic) update(data []byte, change func(*frame)) {
	if len(data) != frameLen || !bytes.HasPrefix(data[markerAt:], []byte(marker)) {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	change(t.frames[binary.BigEndian.Uint32(data[numberAt:])])
}

func (t *traffic) receive(at *endpoint, data []byte) {
	t.update(data, func(f *frame) {
		if len(f.receivers) == 0 {
			f.arrived = time.Now()
		}
		f.receivers = append(f.receivers, at)
	})
}

// inspect calls f while no frame is sent or received.
func (t *traffic) inspect(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

// lookBack is how far flow.held looks into the past. It covers a frame even at the low rate.
const lookBack = (quietTicks + 2) * tick

// held reports whether a condition is true of all frames that the flow sent just before some time. It is false for
// a flow that had only just begun.
func (f *flow) held(at time.Time, condition func(*frame) bool) bool {
	from := at.Add(-lookBack)
	first, _ := slices.BinarySearchFunc(f.frames, from, func(f *frame, t time.Time) int { return f.sent.Compare(t) })
	for _, recent := range f.frames[first:] {
		if !recent.sent.Before(at) {
			break
		}
		if !condition(recent) {
			return false
		}
	}
	return f.began.Before(from)
}

func (f *frame) wasDelivered() bool { return len(f.receivers) > 0 }

// route describes what the kernels have done with the frame.
func (f *frame) route() string {
	var steps []string
	for _, step := range f.steps {
		steps = append(steps, step.String())
	}
	return strings.Join(steps, ", ")
}

func (f *frame) leftKernel() bool {
	return slices.ContainsFunc(f.steps, func(s step) bool { return s.what == simhost.ToUserSpace })
}

// workedAt reports whether the conversation was working in both directions at some time.
func (f *flow) workedAt(at time.Time) bool {
	return f.held(at, (*frame).wasDelivered) && f.reverse.held(at, (*frame).wasDelivered)
}

// wasInKernelAt reports whether the kernels carried the flow without the daemons at some time.
func (f *flow) wasInKernelAt(at time.Time) bool {
	// The steps of a frame do not show that a relay's Open vSwitch has passed it to a link in user space.
	if !haveTunnel(f.from.host, f.to.host) {
		return false
	}

	return f.held(at, func(recent *frame) bool { return recent.wasDelivered() && !recent.leftKernel() })
}
