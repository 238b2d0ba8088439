package node

import (
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// attachBounds are the upper bounds of the histogram in seconds. An attach takes milliseconds, unless it has to wait
// for other peers.
var attachBounds = [...]float64{0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60}

// attachStats records the calls of Attach. It is safe for concurrent use.
type attachStats struct {
	mu                sync.Mutex
	succeeded, failed uint64
	total             time.Duration
	buckets           [len(attachBounds)]uint64
}

// record counts a finished call. It takes a pointer to the result so that it can be deferred.
func (s *attachStats) record(began time.Time, err *error) {
	took := time.Since(began)
	s.mu.Lock()
	defer s.mu.Unlock()
	if *err != nil {
		s.failed++
		return
	}
	s.succeeded++
	s.total += took
	for i, bound := range attachBounds {
		if took.Seconds() <= bound {
			s.buckets[i]++
		}
	}
}

func (s *attachStats) status() snapshot.Workloads {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := snapshot.Workloads{Attaches: s.succeeded, AttachFailures: s.failed, AttachTime: s.total}
	st.AttachBuckets = make([]struct {
		Seconds float64 `metric:"label=le"`
		Count   uint64
	}, len(attachBounds))
	for i, bound := range attachBounds {
		st.AttachBuckets[i].Seconds, st.AttachBuckets[i].Count = bound, s.buckets[i]
	}
	return st
}

// workloadStatus counts the attachments by state. ports may lack a port that is new.
func (n *Node) workloadStatus(attachments []workload.Record, ports attach.Ports) snapshot.Workloads {
	st := n.attachStats.status()
	for _, att := range attachments {
		switch health := Health(att.Health); {
		case att.IsHost():
		case att.Phase == workload.Pending && n.attachments.Working(att.ID):
			st.Attaching++
		case !ports.Has(att.Port) && !n.machine.Present(att):
			st.Unplugged++
		case health == "":
			st.Ready++
		case health == NotReady:
			st.NotReady++
		case health == Unhealthy:
			st.Unhealthy++
		default: // the runtime has reported an exit, and the kernel is about to remove the interface
			st.Unplugged++
		}
	}
	return st
}
