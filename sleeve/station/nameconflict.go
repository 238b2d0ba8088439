package station

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/chans"
)

// holderPrefix begins the owner of the DNS entry of a station that has won its name. The time of
// winning follows, in Unix milliseconds. The prefix tells such a station from a station that is still
// probing and from a container, neither of which may take the name away.
const holderPrefix = owner + "@"

// suspectRecheck is how often a station checks again whether it must yield to an unreachable station.
const suspectRecheck = time.Second

// A holder is a station that has won a name.
type holder struct {
	dns.Entry
	since int64
}

// compare orders the holders of a name by precedence. All stations compare the same recorded times, so
// they agree even if their clocks do not.
func (h holder) compare(other holder) int {
	return cmp.Or(cmp.Compare(h.since, other.since), cmp.Compare(h.Origin, other.Origin))
}

// adoptName replaces the entry of a successful probe with the station's final entries.
func (n *Node) adoptName(name string) error {
	n.hostname.Store(&name)
	if err := n.names.Register(name, holderPrefix+strconv.FormatInt(time.Now().UnixMilli(), 10), n.addr.Addr()); err != nil {
		return err
	}
	n.names.Unregister(dns.Match{Name: name, Owner: owner})
	if !n.addr6.IsValid() || n.addr6 == n.addr {
		return nil
	}
	return n.names.Register(name, owner, n.addr6.Addr())
}

// onName is called by the DNS table, with its lock held, when a name gains or loses an entry.
func (n *Node) onName(name string) {
	if strings.EqualFold(strings.TrimSuffix(name, "."), n.Hostname()) {
		chans.Wake(n.nameChanged)
	}
}

// defendName settles the conflicts that probing has missed, until ctx is done. It returns an error if
// the station has lost its name and cannot take another.
func (n *Node) defendName(ctx context.Context) error {
	for ctx.Err() == nil {
		name := n.Hostname()
		earlier := n.earlierHolders(name)
		// Lookup omits unreachable peers. A station that has crashed must not displace its successor.
		reachable, _ := n.names.Lookup(name)
		if i := slices.IndexFunc(earlier, func(h holder) bool { return slices.Contains(reachable, h.Addr) }); i >= 0 {
			if err := n.yieldName(ctx, name, earlier[i]); err != nil && ctx.Err() == nil {
				return fmt.Errorf("station: %w", err)
			}
			continue
		}
		var recheck <-chan time.Time
		if len(earlier) > 0 {
			recheck = time.After(suspectRecheck)
		}
		select {
		case <-n.nameChanged:
		case <-recheck:
		case <-ctx.Done():
		}
	}
	return nil
}

// earlierHolders returns the stations that won a name before this station did.
func (n *Node) earlierHolders(name string) []holder {
	var holders []holder
	for _, e := range n.names.EntriesOf(name) {
		text, marked := strings.CutPrefix(e.Owner, holderPrefix)
		if since, err := strconv.ParseInt(text, 10, 64); marked && err == nil {
			holders = append(holders, holder{e, since})
		}
	}
	slices.SortFunc(holders, holder.compare)
	own := slices.IndexFunc(holders, func(h holder) bool { return h.Origin == n.peer })
	return holders[:max(own, 0)] // a station that is closing has no entry
}

// yieldName withdraws the station's name, and takes the fallback name if that is permitted.
func (n *Node) yieldName(ctx context.Context, name string, winner holder) error {
	n.names.Unregister(dns.Match{Name: name})
	fallback := n.fallbackLabel()
	if n.cfg.Hostname != "" || name == n.full(fallback) {
		n.flush(ctx) // otherwise the name would resolve to this station until its peers miss it
		return fmt.Errorf("%w: %s got %s first", ErrNameTaken, winner.Addr, name)
	}
	n.cfg.Log.Warn("host name is taken, choosing another", "name", name, "addr", winner.Addr)
	return n.claimName(ctx, fallback, nameDelay)
}
