package gossip

import "time"

const (
	// largeMessage is the size in bytes from which a second copy costs more than a delayed repair.
	largeMessage = 64 << 10
	// headStartTime covers the round trip of a digest and of the pull that it causes.
	headStartTime = 500 * time.Millisecond
	// headStartInterval keeps a steady flow of large messages from blocking all repairs.
	headStartInterval = 5 * time.Second
)

// A headStart postpones the pulls of other peers while a Topic's large message is on its way. A digest
// overtakes such a broadcast, so each subscriber would otherwise pull a second copy.
type headStart struct{ began time.Time }

// published records a local message.
func (h *headStart) published(size int, now time.Time) {
	if size >= largeMessage && now.Sub(h.began) >= headStartInterval {
		h.began = now
	}
}

// released records that the messages so far were held, and are broadcast only now.
func (h *headStart) released(now time.Time) {
	if !h.began.IsZero() {
		h.began = now
	}
}

func (h *headStart) lasts(now time.Time) bool { return now.Sub(h.began) < headStartTime }
