package security

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	hostsKey = "security/hosts"

	// hostHorizon is how long an absent host is remembered. It covers a laptop's long holiday.
	hostHorizon = 90 * 24 * time.Hour
	// maxAbsent limits the records of absent hosts, because an autoscaler replaces hosts all day.
	maxAbsent = 1024
	// savePause combines the writes for hosts that come and go together.
	savePause = time.Minute
	// saveInterval keeps the stored times of present hosts far from hostHorizon, in case the daemon crashes.
	saveInterval = 24 * time.Hour
)

// A hostRecord is what the daemon remembers about another host.
type hostRecord struct {
	Nickname string `json:"nickname,omitempty"`
	Leaf     bool   `json:"leaf,omitempty"`
	// Retired is set if the host has left for good, or the operator has removed it. The record stays, so that it
	// can overrule the older records of other peers.
	Retired bool `json:"retired,omitempty"`
	// Seen is when the host was last in the mesh, or when it was retired.
	Seen time.Time `json:"seen"`

	present bool
}

// A hostLog remembers the hosts that have been in the mesh, because a new password locks out every host that is
// away. The address ring cannot tell: a host need not own addresses, and loses its ranges after a day of absence.
// A hostLog is safe for concurrent use.
type hostLog struct {
	self    peer.Name
	records core.Records
	log     *slog.Logger
	changed chan struct{} // the hosts have changed since they were stored

	saving sync.Mutex // keeps an older snapshot from overwriting a newer snapshot

	mu    sync.Mutex
	hosts map[peer.Name]hostRecord
	sleep sleepTracker
}

func loadHostLog(self peer.Name, records core.Records, log *slog.Logger) *hostLog {
	l := &hostLog{self: self, records: records, log: log, changed: make(chan struct{}, 1), hosts: map[peer.Name]hostRecord{}}

	var stored map[peer.Name]hostRecord
	if _, err := records.Load(hostsKey, &stored); err != nil {
		log.Warn("stored list of hosts ignored", "err", err)
	}
	maps.Copy(l.hosts, stored)
	return l
}

// follow records the events of the mesh until they end.
func (l *hostLog) follow(events iter.Seq[mesh.PeerEvent]) {
	for e := range events {
		// Stations are programs, which often get a new name for each run and never announce their end.
		if e.Kind == mesh.PeerUpdated || e.Peer.Name == l.self || e.Peer.Name.IsStation() {
			continue
		}

		l.mu.Lock()
		seen := l.sleep.lastSeen(l.hosts[e.Peer.Name].Seen)
		if e.Kind != mesh.PeerFailed { // only silence can be older than its event
			seen = time.Now()
		}
		l.hosts[e.Peer.Name] = hostRecord{
			Nickname: e.Peer.Nickname,
			Leaf:     e.Peer.Leaf,
			Retired:  e.Kind == mesh.PeerLeft,
			Seen:     seen,
			present:  e.Kind == mesh.PeerJoined,
		}
		l.mu.Unlock()
		chans.Wake(l.changed)
	}
}

// readClock lets the log notice when this host sleeps. It must be called after each clockInterval. A waking laptop
// would otherwise claim to have just seen the hosts that have left during its night.
func (l *hostLog) readClock() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.sleep.observe()
}

// retire records that the operator does not expect some hosts back. It ignores the hosts that are present. A retired
// host that returns is remembered again.
func (l *hostLog) retire(names ...peer.Name) {
	l.mu.Lock()
	for _, name := range names {
		if !l.hosts[name].present && name != l.self {
			l.hosts[name] = hostRecord{Retired: true, Seen: time.Now()}
		}
	}
	l.mu.Unlock()

	l.save()
}

// snapshot drops the outdated records, and returns a copy of the remaining records.
func (l *hostLog) snapshot() map[peer.Name]hostRecord {
	l.mu.Lock()
	defer l.mu.Unlock()

	var absent []peer.Name
	for name, h := range l.hosts {
		switch {
		case h.present:
			h.Seen = l.sleep.lastSeen(h.Seen)
			l.hosts[name] = h
		case age(h.Seen) > hostHorizon:
			delete(l.hosts, name)
		default:
			absent = append(absent, name)
		}
	}

	if len(absent) > maxAbsent {
		slices.SortFunc(absent, func(a, b peer.Name) int { return compareWorth(l.hosts[b], l.hosts[a]) })
		for _, name := range absent[maxAbsent:] {
			delete(l.hosts, name)
		}
	}
	return maps.Clone(l.hosts)
}

// compareWorth orders records from the least to the most worth keeping. Leaves are the hosts that are most likely
// to return, so replaced servers must not displace them.
func compareWorth(a, b hostRecord) int {
	rank := func(h hostRecord) int {
		if h.Leaf && !h.Retired {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), a.Seen.Compare(b.Seen))
}

// age returns the time since t by the wall clock, which also counts the time for which this host has slept.
func age(t time.Time) time.Duration { return max(0, time.Since(t.Round(0))) }

// keepStored stores the records after each change, and once more when ctx is done.
func (l *hostLog) keepStored(ctx context.Context) error {
	for ctx.Err() == nil {
		select {
		case <-l.changed:
		case <-time.After(saveInterval):
		case <-ctx.Done():
			continue
		}
		l.save()
		_ = backoff.Sleep(ctx, savePause) // the loop checks the context
	}

	l.save()
	return nil
}

func (l *hostLog) save() {
	l.saving.Lock()
	defer l.saving.Unlock()

	hosts := l.snapshot()
	if len(hosts) == 0 {
		return
	}
	if err := l.records.Save(hostsKey, hosts); err != nil {
		l.log.Warn("list of hosts not stored; a rotation may overlook offline hosts after a restart", "err", err)
	}
}
