package dnsserver

import (
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	invalidLogPeriod = time.Minute
	maxInvalidNames  = 16 // in each period, because a zone may return an invalid record for any name
)

// An invalidLog reports the invalid records of a RecordZone. Clients repeat a query that fails, so it
// logs each name only once in a period. It is safe for concurrent use.
type invalidLog struct {
	log *slog.Logger

	mu     sync.Mutex
	since  time.Time // the start of the period
	logged map[string]bool
}

func (l *invalidLog) report(name string, err error) {
	if l.isNew(strings.ToLower(name), time.Now()) {
		l.log.Warn("invalid DNS record in the zone", "name", name, "err", err)
	}
}

func (l *invalidLog) isNew(name string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if now.Sub(l.since) >= invalidLogPeriod {
		l.since = now
		l.logged = map[string]bool{}
	}
	if l.logged[name] || len(l.logged) == maxInvalidNames {
		return false
	}
	l.logged[name] = true
	return true
}
