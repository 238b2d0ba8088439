package rpc

import "time"

// unmatchedNotices holds the deadlines from the latest notices that found no request, because a bus may
// reorder messages. Most such notices belong to requests that have finished, so old notices are dropped,
// one generation at a time. The zero value is empty.
type unmatchedNotices struct {
	current, previous map[incomingKey]time.Time
	rotated           time.Time
}

func (u *unmatchedNotices) add(key incomingKey, deadline time.Time) {
	// A cancellation may have overtaken the first notice.
	if known, ok := u.deadline(key); ok && known.Before(deadline) {
		return
	}

	if len(u.current) == maxWaiting || time.Since(u.rotated) > defaultTimeout {
		u.previous = u.current
		u.current = map[incomingKey]time.Time{}
		u.rotated = time.Now()
	}
	u.current[key] = deadline
}

func (u *unmatchedNotices) deadline(key incomingKey) (time.Time, bool) {
	at, ok := u.current[key]
	if !ok {
		at, ok = u.previous[key]
	}
	return at, ok
}
