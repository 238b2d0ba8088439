package fq

import (
	"math"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// tuning holds the parameters of a Queue, which depend on its bottleneck.
type tuning struct {
	quantum   int // the credit that a flow gets in each round
	frameCost int // added to the length of each frame
	memory    int // limits the buffers of the waiting frames
	maxGSO    int // longer GSO frames are split

	target, interval time.Duration // of CoDel
}

// cpuTuning returns the parameters for frames that wait for a CPU.
func cpuTuning() tuning {
	return tuning{quantum: quantum, frameCost: frameCost, memory: maxMemory, maxGSO: math.MaxInt, target: target, interval: interval}
}

const (
	// fullFrame is the length of the longest frame at an MTU of 1500.
	fullFrame = 1500 + overlay.HeaderLen
	// outerHeaders is about what a frame gains on its way to the wire: Ethernet, IP, UDP and sleeve.
	outerHeaders = 84

	// uplinkTurn is how long a flow may occupy an uplink that is fast enough for several frames in that time.
	uplinkTurn = time.Millisecond

	// uplinkBacklog sizes the memory, as a time at the uplink's rate. CoDel keeps the backlog far shorter,
	// so the limit matters only for bursts and for flows that ignore congestion.
	uplinkBacklog = 500 * time.Millisecond
	// minUplinkMemory holds the fragments or segments of two packets of 64 KiB.
	minUplinkMemory = 256 << 10
)

// ForUplink returns an empty queue for frames that wait for an uplink with the given rate.
func ForUplink(bitsPerSecond int64) *Queue {
	bytesPerSecond := float64(bitsPerSecond) / 8
	turn := int(bytesPerSecond * uplinkTurn.Seconds())
	backlog := int(bytesPerSecond * uplinkBacklog.Seconds())
	frameTime := time.Duration((fullFrame + outerHeaders) / bytesPerSecond * float64(time.Second))

	t := tuning{
		quantum:   min(max(turn, fullFrame+outerHeaders), quantum),
		frameCost: outerHeaders,
		memory:    min(max(backlog, minUplinkMemory), maxMemory),
	}

	// A whole GSO frame would hold up all other flows for 55 ms at 9.5 Mbit/s.
	t.maxGSO = t.quantum - t.frameCost

	// On a slow uplink, waiting for a single frame takes longer than the usual target, but is no
	// standing queue. That wait also lengthens the round trip.
	t.target = max(target, frameTime*3/2)
	t.interval = max(interval+t.target-target, 2*t.target)

	return &Queue{tuning: t}
}
