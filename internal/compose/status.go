package compose

import (
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A pacedOverlay has a queue in which frames wait for the uplink. Sleeve2 reports the queue that it shares with sleeve.
type pacedOverlay interface {
	UplinkQueue() overlay.QueueStatus
}

// SwitchStatus returns the status of the switch. Its PortQueue includes the frames that have waited for the uplink.
func (e *Engines) SwitchStatus() vswitch.SwitchStatus {
	st := e.Switch.Status()
	for _, o := range e.Sleeve.Overlays() {
		if paced, ok := o.(pacedOverlay); ok {
			uplink := paced.UplinkQueue()
			st.PortQueue.Marked += uplink.Marked
			st.PortQueue.Dropped += uplink.Dropped
			st.PortQueue.Overflows += uplink.Overflows
		}
	}
	return st
}
