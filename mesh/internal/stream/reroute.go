package stream

import "time"

// Rerouted must be called when routes have changed because a connection went silent or recovered. Frames
// may have been lost on the old route, so the streams retransmit now instead of after their back-off.
func (m *Mux) Rerouted() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for _, p := range m.paths {
		for _, c := range p.conns {
			switch {
			case c.err != nil:
			case c.remoteID == 0, c.mayHaveStalled():
				c.timeouts = 0
				c.retry(now)
				c.armTimer(now)
			default:
				c.send(kindAck, 0, nil) // the other end may be waiting for an acknowledgement that was lost
			}
		}
	}
}

// mayHaveStalled reports whether only a timeout would reveal that frames of the stream were lost. A stream with
// many segments in flight learns that from the acknowledgements of later segments, and must not repeat them all
// whenever a route changes anywhere.
func (c *Conn) mayHaveStalled() bool {
	if c.timeouts > 0 {
		return true
	}
	if c.out.sent == 0 {
		return false
	}

	// Without an RTT sample, even the first timeout takes a second.
	return c.out.sent <= maxSmall || c.path.srtt == 0
}
