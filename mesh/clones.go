package mesh

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxClones is how many other instances with our name Status lists.
	maxClones = 8
	// sureOfDuplicate is how often another instance must overtake our version to prove that it is
	// running. An entry left over from before a restart does so only once or twice.
	sureOfDuplicate = 3
)

// cloneLog tracks topology entries that have the local peer's name but another UID. It belongs to the
// loop.
type cloneLog struct {
	*core
	names *nameGuard
	list  []CloneStatus // most recently heard last
}

// record notes that the neighbour via has reported such an entry.
func (l *cloneLog) record(other *topology.Entry, via peer.Name, now time.Time) {
	c := CloneStatus{UID: other.UID, Via: via, Heard: 1, Last: now, Address: l.addressOf(other)}
	if i := slices.IndexFunc(l.list, func(k CloneStatus) bool { return k.UID == c.UID }); i >= 0 {
		c.Heard += l.list[i].Heard
		c.Address = cmp.Or(c.Address, l.list[i].Address)
		l.list = slices.Delete(l.list, i, i+1)
	}
	if c.Heard >= sureOfDuplicate {
		c.Err = fmt.Errorf("%w: %s is used by this peer at %s and by another peer at %s (reported by %s)", ErrNameTaken,
			l.cfg.Name, l.listenAddr(), cmp.Or(c.Address, "an unknown address"), via)
		c.Reason = c.Err.Error()
	}
	if c.Heard == sureOfDuplicate {
		l.cfg.Log.Warn("another peer has our name", "uid", c.UID, "err", c.Err)
	}
	// The instances overtake each other in turn, so one round later both have logged the problem.
	if n := l.neighbours[via]; n != nil && c.Heard > sureOfDuplicate {
		l.names.claim(n)
	}
	l.list = append(l.list, c)
	if len(l.list) > maxClones {
		l.list = l.list[1:]
	}
}

// addressOf looks up the other instance's address in the entries of its neighbours. Peers that are
// also our neighbours are skipped, because they might be listing our address.
func (l *cloneLog) addressOf(other *topology.Entry) string {
	for c := range other.Conns.All() {
		witness := l.topo.Entry(c.Remote)
		if witness == nil || l.connected(c.Remote) {
			continue
		}
		for back := range witness.Conns.All() {
			if back.Remote == other.Name {
				return back.Address.String()
			}
		}
	}
	return ""
}
