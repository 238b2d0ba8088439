package trace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// watchRequest asks a host on the path for its decisions, and to watch for the packet.
type watchRequest struct {
	ID   uint64   `json:"id"`
	From Endpoint `json:"from"`
	To   Endpoint `json:"to"`
	Protocol
	Size     int           `json:"size,omitempty"`
	Previous peer.Name     `json:"previous,omitzero"` // host before this one on the path; zero for the first
	Sealed   bool          `json:"sealed,omitempty"`  // the first host encrypts the packet from end to end
	Wait     time.Duration `json:"wait"`              // after which the host stops watching
}

// watchReply has the points of a host on the path.
type watchReply struct {
	// Received and Sent are the times of the request and of this reply, by the clock of the host.
	Received time.Time `json:"received"`
	Sent     time.Time `json:"sent"`
	Points   []Point   `json:"points"`
	Next     peer.Name `json:"next,omitzero"`    // next host; zero at the end of the path
	Sealed   bool      `json:"sealed,omitempty"` // for the requests to the following hosts
}

// seenRequest asks for the packets that a watch has collected.
type seenRequest struct {
	ID     uint64 `json:"id"`
	Forget bool   `json:"forget,omitempty"` // the watch forgets these packets
	End    bool   `json:"end,omitempty"`    // the watch is not needed any more
}

// sighting is a packet that was seen at a point.
type sighting struct {
	Point int          `json:"point"`
	Time  time.Time    `json:"time"`
	Flow  capture.Flow `json:"flow"`
}

// maxSightings bounds the packets that are remembered, if others are sent between the containers.
const maxSightings = 1000

// watch collects the packets of a trace on this host.
type watch struct {
	request  watchRequest
	switched int // index of the point at which the switch forwards packets; -1 if there is none
	end      context.CancelFunc

	mu   sync.Mutex // guards the fields below
	seen []sighting
	know map[sightingKey]bool
}

// sightingKey identifies the first packet of a flow at a point.
type sightingKey struct {
	point int
	flow  capture.Flow
}

// watch explains the decisions of this host, and captures packets until the time of the request has passed.
func (a *Agent) watch(r watchRequest) (watchReply, error) {
	received := time.Now()
	if r.Wait <= 0 || r.Wait > maxWait {
		return watchReply{}, fmt.Errorf("invalid wait time %v: the maximum is %v", r.Wait, maxWait)
	}
	if !r.From.Addr.IsValid() || r.From.Addr.BitLen() != r.To.Addr.BitLen() {
		return watchReply{}, errors.New("a trace needs two IPv4 addresses or two IPv6 addresses")
	}
	e := a.explain(r)
	w := &watch{request: r, switched: e.switched, know: map[sightingKey]bool{}}
	a.mu.Lock()
	if len(a.watches) >= maxWatches || a.watches[r.ID] != nil {
		a.mu.Unlock()
		return watchReply{}, errors.New("too many concurrent traces")
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.Wait)
	a.watches[r.ID], w.end = w, cancel
	context.AfterFunc(ctx, func() { a.remove(r.ID) })
	a.publish()
	a.mu.Unlock()
	for i, devices := range e.devices {
		for _, name := range devices {
			c, err := capture.Open(name, capture.Between(r.From.Addr, r.To.Addr))
			if err != nil {
				a.Log.Debug("trace: cannot capture on device", "err", err)
				continue
			}
			e.points[i].Visible = true
			context.AfterFunc(ctx, func() { _ = c.Close() })
			go w.read(c, i)
		}
	}
	return watchReply{Received: received, Sent: time.Now(), Points: e.points, Next: e.next, Sealed: e.sealed}, nil
}

// read notes the packets at a point until the capture is closed.
func (w *watch) read(c *capture.Capture, point int) {
	for {
		p, err := c.Read()
		if err != nil {
			return
		}
		if f, ok := capture.Parse(p.Data); ok {
			w.note(point, p.Time, f)
		}
	}
}

// concerns reports whether a flow may be that of the trace, or explain its fate.
func (r *watchRequest) concerns(f capture.Flow) bool {
	if f.From != r.From.Addr && f.From != r.To.Addr {
		return false
	}
	return f.Protocol == capture.ARP || f.Protocol == capture.ICMP ||
		f.Protocol == r.Number && (r.Port == 0 || f.FromPort == r.Port || f.ToPort == r.Port)
}

func (w *watch) note(point int, at time.Time, f capture.Flow) {
	if !w.request.concerns(f) {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if key := (sightingKey{point, f}); !w.know[key] && len(w.seen) < maxSightings {
		w.know[key] = true
		w.seen = append(w.seen, sighting{point, at, f})
	}
}

// publish updates the watches that the switch knows. The caller holds mu.
func (a *Agent) publish() {
	var list []*watch
	for _, w := range a.watches {
		if w.switched >= 0 {
			list = append(list, w)
		}
	}
	a.observed.Store(&list)
	switch {
	case len(list) > 0 && a.stop == nil:
		a.stop = a.Switch.Observe(a.observe)
	case len(list) == 0 && a.stop != nil:
		a.stop()
		a.stop = nil
	}
}

// observe is called by the switch for each frame while there are watches.
func (a *Agent) observe(frame *overlay.Frame, _ vswitch.Decision) {
	f, ok := capture.Parse(frame.Data)
	if !ok {
		return
	}
	for _, w := range *a.observed.Load() {
		from, to := w.request.From.Addr, w.request.To.Addr
		if f.From == from && f.To == to || f.From == to && f.To == from {
			w.note(w.switched, time.Now(), f)
		}
	}
}

// seen returns the packets that a watch has collected so far.
func (a *Agent) seen(r seenRequest) ([]sighting, error) {
	a.mu.Lock()
	w := a.watches[r.ID]
	a.mu.Unlock()
	if w == nil {
		return nil, errors.New("the trace has ended")
	}
	if r.End {
		defer w.end()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	seen := slices.Clone(w.seen)
	if r.Forget {
		w.seen = nil
		clear(w.know)
	}
	return seen, nil
}

// remove forgets a watch that has ended.
func (a *Agent) remove(id uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.watches, id)
	a.publish()
}

// Close stops all packet captures on this host.
func (a *Agent) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.watches {
		w.end()
	}
	return nil
}
