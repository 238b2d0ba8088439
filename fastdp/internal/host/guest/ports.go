package guest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// A guest that is paused for long gets fewer probes. That rarely delays its move, because the
	// earlier probes wait in the queue of its TAP device.
	fastProbes                           = 300
	fastProbeInterval, slowProbeInterval = 100 * time.Millisecond, time.Second

	// The switch takes 100 ms to accept a move, so the second announcement follows the move.
	announcements, announceInterval = 3, 150 * time.Millisecond
)

// Ports talks to the guests of one bridge. It is safe for concurrent use.
type Ports struct {
	Uplink string  // the device whose sent frames enter the overlay
	Peer   [6]byte // the name of this host

	mu      sync.Mutex
	waiting map[string]map[chan struct{}]bool // the calls of AwaitFrame, by port
}

// DeviceChanged must be called when a device may have gained or lost its carrier, or has
// disappeared. It does not block.
func (p *Ports) DeviceChanged(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for changed := range p.waiting[name] {
		chans.Wake(changed)
	}
}

func (p *Ports) watch(port string) (changed chan struct{}, stop func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting == nil {
		p.waiting = map[string]map[chan struct{}]bool{}
	}
	if p.waiting[port] == nil {
		p.waiting[port] = map[chan struct{}]bool{}
	}
	changed = make(chan struct{}, 1)
	p.waiting[port][changed] = true
	return changed, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiting[port], changed)
		if len(p.waiting[port]) == 0 {
			delete(p.waiting, port)
		}
	}
}

// AwaitFrame returns nil when a guest has sent a frame, even if the port's checks drop that frame.
// It probes the guest while a hypervisor has the device open, and otherwise runs no timer. The
// error wraps device.ErrNoDevice if the device is missing or disappears.
func (p *Ports) AwaitFrame(ctx context.Context, g Guest) error {
	changed, stop := p.watch(g.Port)
	defer stop()
	port, err := openSocket(g.Port)
	if err != nil {
		return err
	}
	defer port.close()
	received, err := port.firstFrame()
	if err != nil {
		return fmt.Errorf("listen on %s: %w", g.Port, err)
	}
	for probes := 0; ; {
		opened, err := port.hasCarrier()
		if err != nil {
			return fmt.Errorf("read the carrier of %s: %w", g.Port, err)
		}
		var again <-chan time.Time
		if opened {
			_ = port.send(probe(g, p.Peer)) // the queue of a paused guest may be full
			again = time.After(probeInterval(probes))
			probes++
		} else {
			probes = 0
		}
		select {
		case err := <-received:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-again:
		}
	}
}

func probeInterval(sent int) time.Duration {
	if sent < fastProbes {
		return fastProbeInterval
	}
	return slowProbeInterval
}

// Announce tells the overlay that a guest is on this host, tells the guest where its gateway is, and
// asks the guest for its multicast groups. It takes about half a second.
//
// Only the hypervisor can make a frame arrive on a TAP device. Announce therefore sends the guest's
// announcements on the uplink, and the local bridge learns the port from the response to a probe.
func (p *Ports) Announce(ctx context.Context, g Guest) error {
	port, err := openSocket(g.Port)
	if err != nil {
		return err
	}
	defer port.close()
	uplink, err := openSocket(p.Uplink)
	if err != nil {
		return err
	}
	defer uplink.close()

	toGuest := append(gatewayAnnouncement(g), probe(g, p.Peer))
	toGuest = append(toGuest, igmpQuery(p.Peer), mldQuery(p.Peer))
	for range announcements {
		err = uplink.send(guestAnnouncements(g)...)
		_ = port.send(toGuest...) // the hypervisor may have exited
		if cancelled := backoff.Sleep(ctx, announceInterval); cancelled != nil {
			return errors.Join(err, cancelled)
		}
	}
	// A datapath without a bridge learns from the uplink too, so the guest's frame must come last.
	_ = port.send(probe(g, p.Peer))
	if err != nil {
		return fmt.Errorf("announce %s on %s: %w", g.MAC, p.Uplink, err)
	}
	return nil
}
