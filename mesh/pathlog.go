package mesh

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// gatherTime is how far apart the paths of one host fail or recover if they share a cause. A busy link
	// notices a failure after 0.6 s, and an idle link after 1.85 s.
	gatherTime = 3 * time.Second

	// lastingTime is how long an unstable path has to stay down before the failure gets its own message.
	lastingTime = 10 * time.Second

	// stableTime is how long paths have to stay unchanged before their failures are forgotten.
	stableTime = 5 * time.Minute

	// maxLoggedPeers limits the names in a message about several peers.
	maxLoggedPeers = 5
)

// A pathState is the state of the direct path to a neighbour. Higher values are worse.
type pathState uint8

const (
	pathUp pathState = iota
	pathOverTCP
	pathDown
	pathUnmentioned // only for loggedPath.logged: the path has failed, and no message has named it yet
)

// A pathLog writes the messages about the paths to neighbours. It keeps the log short when a path fails
// again and again, or when many paths fail together because the local uplink has stalled.
//
// A pathLog has no clock or timer: the caller calls flush after each change, and again at the time that
// flush returns. The zero value is empty. It is not safe for concurrent use.
type pathLog struct {
	incidents []*incident
}

// An incident is a group of paths whose trouble began at the same time. The log treats them as one problem.
type incident struct {
	paths      map[peer.Name]*loggedPath
	stalls     int       // how often some of the paths have failed
	stallBegan time.Time // when the last stall began
	changed    time.Time // when a path last changed its state
	judged     int       // the last stall that logUnstable has considered; the first stall does not count
}

// A loggedPath holds the current state of one path, and the state that was last logged.
type loggedPath struct {
	state    pathState
	logged   pathState
	since    time.Time // since when the log has been out of date
	failure  error     // the latest failure
	stall    int       // the last stall in which the path has failed, counted from 1
	unstable bool      // a message has called the path unstable, or a path that fails together with it
}

// update records the current state of the path to a neighbour, and reports whether it has changed.
func (l *pathLog) update(now time.Time, name peer.Name, state pathState, failure error) (changed bool) {
	in := l.find(name)
	wasUp := in == nil || in.paths[name].state == pathUp
	if wasUp && state == pathUp {
		return false
	}
	if wasUp {
		in = l.assign(now, name, in)
	}

	p := in.paths[name]
	if failure != nil {
		p.failure = failure
	}
	if state == p.state {
		return false
	}

	if state > p.state {
		if p.stall == in.stalls || now.Sub(in.stallBegan) >= gatherTime {
			in.stalls++
			in.stallBegan = now
		}
		p.stall = in.stalls
	}

	// A failure that has not been logged yet goes on, even if the connection comes and goes meanwhile.
	loggedAsFailed := p.logged == pathDown || p.logged == pathOverTCP
	if p.state == pathUp || state == pathUp || loggedAsFailed {
		p.since = now
	}
	p.state = state
	in.changed = now
	return true
}

// find returns the incident that includes the path to a peer, or nil.
func (l *pathLog) find(name peer.Name) *incident {
	for _, in := range l.incidents {
		if in.paths[name] != nil {
			return in
		}
	}
	return nil
}

// assign returns the incident for a path that is failing now. previous is the incident of its last failure, or nil.
// The path joins a stall that has just begun, unless it is already known to be unstable.
func (l *pathLog) assign(now time.Time, name peer.Name, previous *incident) *incident {
	p := &loggedPath{}
	if previous != nil {
		p = previous.paths[name]
	}

	i := slices.IndexFunc(l.incidents, func(in *incident) bool { return in.stalling(now) })
	if previous != nil && (i < 0 || p.unstable || previous.stalling(now)) {
		return previous
	}
	if i < 0 {
		in := &incident{paths: map[peer.Name]*loggedPath{name: p}, judged: 1}
		l.incidents = append(l.incidents, in)
		return in
	}

	in := l.incidents[i]
	if previous != nil {
		delete(previous.paths, name)
	}
	in.paths[name] = p
	p.stall = 0
	if in.stalls == 1 && p.logged == pathUp {
		p.logged = pathUnmentioned
	}
	return in
}

// excuse postpones the message about a path that is down only because it is being held down after a stall.
func (l *pathLog) excuse(now time.Time, name peer.Name) {
	in := l.find(name)
	if in != nil && in.stalls > 1 && in.paths[name].state != pathUp {
		in.paths[name].since = now
	}
}

// flush writes the messages that are due, and forgets the peers that are no longer neighbours. It returns
// when it has to be called again, or the zero time.
func (l *pathLog) flush(now time.Time, log *slog.Logger, neighbours map[peer.Name]*neighbour) (next time.Time) {
	w := pathWriter{log: log, neighbours: len(neighbours)}
	isDue := func(at time.Time) bool {
		if at.After(now) && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return !at.After(now)
	}

	for _, in := range l.incidents {
		maps.DeleteFunc(in.paths, func(name peer.Name, _ *loggedPath) bool { return neighbours[name] == nil })

		// A stall is given time to reach all paths, unless the next stall begins earlier.
		pending := in.stalls - in.judged
		if pending > 1 || (pending == 1 && isDue(in.stallBegan.Add(gatherTime))) {
			in.logUnstable(w)
		}
		for _, p := range in.paths {
			if p.state != p.logged && isDue(p.since.Add(in.delay(p))) {
				in.logState(w, p)
			}
		}
		if isDue(in.changed.Add(stableTime)) {
			in.settle(w)
		}
	}

	l.incidents = slices.DeleteFunc(l.incidents, func(in *incident) bool { return len(in.paths) == 0 })
	return next
}

// stalling reports whether a stall has just begun, and still goes on.
func (in *incident) stalling(now time.Time) bool {
	if now.Sub(in.stallBegan) >= gatherTime {
		return false
	}

	for _, p := range in.paths {
		if p.state != pathUp {
			return true
		}
	}
	return false
}

// delay returns how long the state of a path has to last before it is logged.
func (in *incident) delay(p *loggedPath) time.Duration {
	switch {
	case in.stalls == 1 && len(in.paths) == 1:
		return 0
	case in.stalls == 1 || p.state == pathUp:
		return gatherTime
	}
	return lastingTime
}

// logState logs the state of a path, in one message with all other paths that are in the same state.
func (in *incident) logState(w pathWriter, due *loggedPath) {
	var names []peer.Name
	for name, p := range in.paths {
		// Paths that are up are named only if that is news.
		if p.state == due.state && (p.state != pathUp || p.logged != pathUp) {
			p.logged = p.state
			names = append(names, name)
		}
	}

	switch due.state {
	case pathUp:
		w.write("path to peer up", "paths to %s peers up", names)
	case pathOverTCP:
		w.write("only TCP reaches peer directly", "only TCP reaches %s peers directly", names, "err", due.failure)
	default:
		w.write("path to peer down", "paths to %s peers down", names, "err", due.failure)
	}
}

// logUnstable names the paths that have failed in the latest stalls. If one of them is already known to be
// unstable, the stalls are the same problem and need no message.
func (in *incident) logUnstable(w pathWriter) {
	var names []peer.Name
	var failure error
	known := false
	for name, p := range in.paths {
		if p.stall <= in.judged {
			continue
		}

		names = append(names, name)
		failure = p.failure
		known = known || p.unstable
		p.unstable = true
	}

	in.judged = in.stalls
	if !known {
		w.write("path to peer unstable", "paths to %s peers unstable", names, "err", failure)
	}
}

// settle ends the incident for the paths that are up. The remaining paths are treated as if they had failed once.
func (in *incident) settle(w pathWriter) {
	var names []peer.Name
	for name, p := range in.paths {
		if p.state != pathUp {
			p.stall = 1
			p.unstable = false
			continue
		}

		if p.unstable {
			names = append(names, name)
		}
		delete(in.paths, name)
	}

	w.write("path to peer stable again", "paths to %s peers stable again", names, "stalls", in.stalls)
	in.stalls = 1
	in.judged = 1
}

// A pathWriter words a message for one peer, several peers or all peers.
type pathWriter struct {
	log        *slog.Logger
	neighbours int
}

// write logs a message about the paths to some peers, unless there are no peers. In the plural form, "several"
// or "all" replaces %s.
func (w pathWriter) write(singular, plural string, names []peer.Name, attrs ...any) {
	if len(names) == 0 {
		return
	}
	if len(names) == 1 {
		w.log.Info(singular, append([]any{"peer", names[0]}, attrs...)...)
		return
	}

	extent := "several"
	if len(names) == w.neighbours {
		extent = "all"
	}

	slices.Sort(names)
	peers := []any{"count", len(names), "peers", names[:min(len(names), maxLoggedPeers)]}
	w.log.Info(fmt.Sprintf(plural, extent), append(peers, attrs...)...)
}
