// Package traffic measures how much the containers and links of a host send and receive, and which addresses exchange packets.
package traffic

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Counter holds the bytes sent and received since an arbitrary starting point.
type Counter struct{ Sent, Received uint64 }

// Rate holds bytes per second, rounded to two significant digits.
type Rate struct {
	Sent     uint64 `json:"sent,omitempty"`
	Received uint64 `json:"received,omitempty"`
}

// Devices returns the counters of the network devices in the network namespace of the calling thread.
func Devices() (map[string]Counter, error) {
	text, err := os.ReadFile("/proc/thread-self/net/dev")
	return parseDevices(text), err
}

// parseDevices parses the file /proc/net/dev. It skips malformed lines.
func parseDevices(text []byte) map[string]Counter {
	const received, sent, fields = 0, 8, 16 // columns
	counters := map[string]Counter{}
	for line := range strings.Lines(string(text)) {
		name, rest, found := strings.Cut(line, ":")
		columns := strings.Fields(rest)
		if !found || len(columns) < fields {
			continue
		}
		in, errIn := strconv.ParseUint(columns[received], 10, 64)
		out, errOut := strconv.ParseUint(columns[sent], 10, 64)
		if errIn == nil && errOut == nil {
			counters[strings.TrimSpace(name)] = Counter{Sent: out, Received: in}
		}
	}
	return counters
}

// minInterval is the shortest time over which rates are measured.
const minInterval = 500 * time.Millisecond

// Meter computes rates from counters. It is safe for concurrent use.
type Meter struct {
	mu    sync.Mutex
	at    time.Time
	last  map[string]Counter
	rates map[string]Rate
}

// Rates returns the rates since the previous call. If that call was less than half a second ago, it
// returns the previous result. A counter that appears for the first time has no rate yet.
func (m *Meter) Rates(now time.Time, counters map[string]Counter) map[string]Rate {
	m.mu.Lock()
	defer m.mu.Unlock()
	interval := now.Sub(m.at)
	if interval < minInterval {
		return m.rates
	}
	rates := make(map[string]Rate, len(counters))
	for name, c := range counters {
		if before, known := m.last[name]; known {
			rates[name] = Rate{Sent: perSecond(before.Sent, c.Sent, interval), Received: perSecond(before.Received, c.Received, interval)}
		}
	}
	m.at, m.last, m.rates = now, counters, rates
	return rates
}

// perSecond returns the rate of a counter, which may have begun again at 0.
func perSecond(before, now uint64, interval time.Duration) uint64 {
	if now < before {
		before = 0
	}
	return round(float64(now-before) / interval.Seconds())
}

// round rounds to two digits, so that a steady rate does not change all the time.
func round(rate float64) uint64 {
	unit := uint64(1)
	for n := uint64(rate); n >= 100; n /= 10 {
		unit *= 10
	}
	return (uint64(rate) + unit/2) / unit * unit
}
