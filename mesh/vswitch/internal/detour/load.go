package detour

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// A rate is measured over rateTicks, because a kernel datapath updates its counters only every five
	// seconds. That span holds one or two updates, so a steady rate can seem to vary by the factor rateNoise.
	rateTicks = 6
	rateNoise = 2
	// meterTicks is how far a meter looks back, which is as long as a comparison may take.
	meterTicks = 2 * rateTicks

	// bulkRate is 2 Mbit/s in bytes per second. More traffic than that would overload a small office.
	bulkRate = 250e3
	// heavyLoss is somewhat less than 5 % in each direction. Congestion control rarely causes that much.
	heavyLoss = 0.08
)

// A meter measures the traffic on the first link of the route in use. Its rates are in bytes per second, and
// include both directions.
type meter struct {
	via      peer.Name
	readings []reading // one for each tick
	// lostInBulk is the link's total of lost probes when it last carried bulk traffic.
	lostInBulk uint32
}

type reading struct {
	at      time.Time
	carried uint64
}

// add records the counter of the route in use.
func (m *meter) add(now time.Time, r route) {
	if !m.continues(now, r) {
		m.via = r.via
		m.readings = nil
	}

	// This precedes the new reading, so that it covers the tick in which a transfer ends.
	if m.rate() >= bulkRate {
		m.lostInBulk = r.first.Total.Lost
	}
	m.readings = append(m.latest(meterTicks), reading{now, r.first.Carried})
}

// continues reports whether the earlier readings come from the same link, with no idle period since.
func (m *meter) continues(now time.Time, r route) bool {
	if len(m.readings) == 0 || r.via != m.via {
		return false
	}

	last := m.readings[len(m.readings)-1]
	return r.first.Carried >= last.carried && now.Sub(last.at) < rateTicks*tickInterval
}

func (m *meter) latest(n int) []reading { return m.readings[max(0, len(m.readings)-n):] }

// rate returns the current rate.
func (m *meter) rate() float64 {
	readings := m.latest(rateTicks + 1)
	if len(readings) < 2 {
		return 0
	}

	first, last := readings[0], readings[len(readings)-1]
	return float64(last.carried-first.carried) / last.at.Sub(first.at).Seconds()
}

// spans reports whether the route in use has been measured for the given number of ticks.
func (m *meter) spans(ticks int) bool { return len(m.readings) > ticks }

// mayLeave reports whether the traffic of a lossy direct path may move to a relay, whose capacity is unknown.
//
// A bulk transfer causes some loss itself if the bottleneck has a short queue or a policer. Bulk traffic
// therefore moves only if the loss is heavy.
func (m *meter) mayLeave(direct route) bool {
	if m.rate() < bulkRate {
		return direct.first.Total.Lost != m.lostInBulk // the loss has outlasted the last transfer
	}
	return direct.recent().loss >= heavyLoss
}
