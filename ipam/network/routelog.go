package network

import (
	"cmp"
	"slices"
	"time"
)

// maxLogged bounds a routeLog. It has room for at least as many removals as routes.
const maxLogged = 2 * maxOffers

// A routeLog holds the last change of each route of one gateway. Other peers store it too, so
// they notice if the gateway returns from a backup, and can tell it what it has lost.
type routeLog struct {
	// Disk is random, and lasts as long as the gateway's state. A gateway that was reset therefore
	// starts without routes. The state of release 0.7 and earlier has no log.
	Disk    string        `json:"disk,omitempty"`
	Changes []routeChange `json:"changes,omitempty"` // oldest first; never modified
	// Since is the time of the latest removal that has been dropped from Changes.
	Since int64 `json:"since,omitempty"`
}

// A routeChange adds a route, changes its options, or removes it.
type routeChange struct {
	Offer         // only the fields that Offer.declared keeps
	Removed bool  `json:"removed,omitempty"`
	Time    int64 `json:"time"` // in Unix milliseconds, but later than all earlier changes in the log
}

// declared returns the fields of an offer that a user chooses.
func (o Offer) declared() Offer {
	return Offer{Prefix: o.Prefix, NetworkID: o.NetworkID, NoMasquerade: o.NoMasquerade, Inbound: o.Inbound}
}

func findChange(changes []routeChange, key routeKey) (c routeChange, found bool) {
	i := slices.IndexFunc(changes, func(c routeChange) bool { return c.key() == key })
	if i < 0 {
		return routeChange{}, false
	}
	return changes[i], true
}

// valid returns a log from another peer or from the store without its invalid changes.
func (l routeLog) valid() routeLog {
	var changes []routeChange
	for _, c := range latest(l.Changes, maxLogged) {
		if c.check() == nil {
			c.Offer = c.declared()
			changes = append(changes, c)
		}
	}

	l.Changes = changes
	return l
}

// changesTo returns the changes that turn the routes of the log into a list of offers.
func (l routeLog) changesTo(offers []offerRecord, now time.Time) (changes []routeChange) {
	at := now.UnixMilli()
	for _, c := range l.Changes {
		at = max(at, c.Time+1)
	}

	offered := map[routeKey]bool{}
	for _, o := range offers {
		offered[o.key()] = true
		if last, _ := findChange(l.Changes, o.key()); last.Removed || last.Offer != o.declared() {
			changes = append(changes, routeChange{Offer: o.declared(), Time: at})
		}
	}

	for _, c := range l.Changes {
		if !c.Removed && !offered[c.key()] {
			changes = append(changes, routeChange{Offer: c.Offer, Removed: true, Time: at})
		}
	}
	return changes
}

// lacks returns the changes in another copy of the log that are newer than what l has.
func (l routeLog) lacks(other routeLog) (newer []routeChange) {
	if l.Disk != other.Disk {
		return nil
	}

	for _, c := range other.Changes {
		known := l.Since // the route's removal may have been dropped
		if last, found := findChange(l.Changes, c.key()); found {
			known = last.Time
		}
		if c.Time > known {
			newer = append(newer, c)
		}
	}
	return newer
}

// with returns the log after some changes.
func (l routeLog) with(changes []routeChange) routeLog {
	all := slices.Clone(changes)
	for _, c := range l.Changes {
		if _, replaced := findChange(changes, c.key()); !replaced {
			all = append(all, c)
		}
	}
	slices.SortStableFunc(all, func(a, b routeChange) int { return cmp.Compare(a.Time, b.Time) })

	l.Changes = nil
	surplus := len(all) - maxLogged
	for _, c := range all {
		if c.Removed && surplus > 0 {
			l.Since = max(l.Since, c.Time)
			surplus--
			continue
		}
		l.Changes = append(l.Changes, c)
	}
	return l
}
