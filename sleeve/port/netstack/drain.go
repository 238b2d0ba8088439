package netstack

import (
	"context"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/overweave/overweave/internal/base/backoff"
)

// drainInterval is the polling interval of Drain.
const drainInterval = 5 * time.Millisecond

// Drain waits until the remote ends have received all data written to connections that are now
// closed, or until ctx is done. [Port.Close] does not wait for this data.
func (p *Port) Drain(ctx context.Context) error {
	for p.undelivered() || p.link.pending() { // a reset is not acknowledged, but it must leave the queue
		if err := backoff.Sleep(ctx, drainInterval); err != nil {
			return err
		}
	}
	return nil
}

// undelivered reports whether a closed connection waits for the acknowledgement of its FIN.
func (p *Port) undelivered() bool {
	for _, e := range p.stack.CleanupEndpoints() {
		if c, ok := e.(*tcp.Endpoint); ok {
			switch c.EndpointState() {
			case tcp.StateEstablished, tcp.StateCloseWait, tcp.StateFinWait1, tcp.StateClosing, tcp.StateLastAck:
				return true
			}
		}
	}
	return false
}
