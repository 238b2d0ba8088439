package transport

import "time"

// Topology entries have flow control. After a burst of entries, the writer sends a ping, called a fence, and
// writes no further entries until the ping is answered. Entries for a neighbour that cannot keep up therefore wait
// in the outbox, where newer versions replace them, and not in socket buffers, where they delay heartbeats.

const (
	// A fence is due once fenceBytes of entries have been written and the last response is fencePause old, so a
	// calm mesh sends hardly any. Each write counts as writeCost bytes more.
	fenceBytes = 2 << 10
	fencePause = 3 * time.Second
	writeCost  = 200
)

// fenceAfter returns the ping to be written after so many bytes of entries, or nil. A late neighbour gets a
// fence with every batch.
func (c *Conn) fenceAfter(bytes int, now time.Time) []byte {
	p := &c.probe
	p.mu.Lock()
	defer p.mu.Unlock()

	p.unfenced += bytes + writeCost
	due := p.sample.late() || (p.unfenced >= fenceBytes && now.Sub(p.sample.At) >= fencePause)
	if !due || p.fence != 0 || !c.Out.Fence() {
		return nil
	}

	p.unfenced = 0
	p.fence = p.nextLocked(now)
	return p.fence.message()
}

// liftFence resumes the writing of entries if the fence, or a later ping, has been answered.
func (c *Conn) liftFence() {
	p := &c.probe
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fence != 0 && p.answered >= p.fence {
		p.fence = 0
		c.Out.Unfence()
	}
}

// Behind reports whether the neighbour is late in reading the entries that were written to it.
func (c *Conn) Behind() bool {
	p := &c.probe
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fence == 0 {
		return false
	}

	waited := time.Since(p.started) - time.Duration(p.fence)
	return p.sample.late() || waited >= p.sample.Base+MinCongestion
}
