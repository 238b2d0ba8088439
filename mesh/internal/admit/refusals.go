package admit

import (
	"maps"
	"net/netip"
	"time"
)

const (
	// RefusalInterval is the minimum time between two log messages about one remote address.
	RefusalInterval = time.Hour
	maxRefusals     = 1024 // addresses that are remembered; further addresses are not logged
)

// Refusals rate-limits log messages about refused peers. It maps each address to the time it was
// last logged.
type Refusals map[netip.Addr]time.Time

// Due reports whether a refusal of remote should be logged now, and if so records it.
func (r Refusals) Due(remote netip.Addr, now time.Time) bool {
	if at, known := r[remote]; known && now.Sub(at) < RefusalInterval {
		return false
	}
	maps.DeleteFunc(r, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) >= RefusalInterval })
	if len(r) >= maxRefusals {
		return false
	}
	r[remote] = now
	return true
}
