package quota

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/nft"
)

// The kernel does not announce that the conntrack table is filling up, but its size is cheap to read.
const (
	idlePoll = time.Second
	busyPoll = 100 * time.Millisecond // while the table is more than half full
)

var addressSets = map[*nft.IP]string{nft.IPv4: "limited4", nft.IPv6: "limited6"}

// connectionTable shares the conntrack table.
type connectionTable struct {
	*limits
	filter     filter
	interfaces func() []Interface
	usage      func() (entries, capacity int)

	counted time.Time // of the last census
	lowest  int       // the lowest number of entries since then
}

func newConnectionTable(k *Keeper) *connectionTable {
	return &connectionTable{
		limits: &k.connections, interfaces: k.cfg.Interfaces, usage: conntrack.Usage,
		filter: filter{family: nftables.TableFamilyINet, bridge: k.cfg.Bridge, describe: describeConnections},
	}
}

// describeConnections adds the rules that drop the first packet of a connection from or to a limited workload. The
// kernel inserts an entry only after that packet has passed all hooks. The chain follows destination NAT, so that it
// covers published ports.
func describeConnections(b *nft.Batch) {
	const chain, confirmed = "connections", 1 << 3 // IPS_CONFIRMED
	b.BaseChain(chain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+10)
	isFirst := nft.Conntrack(expr.CtKeySTATUS, 4).Masked(binary.NativeEndian.AppendUint32(nil, confirmed)...).Is(0, 0, 0, 0)
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		set := addressSets[ip]
		b.Set(nftables.Set{Name: set, KeyType: ip.Addr, HasTimeout: true, Timeout: lifetime})
		b.Rule(chain, isFirst, ip.Only(), nft.In(set, ip.Source), nft.Drop())
		b.Rule(chain, isFirst, ip.Only(), nft.In(set, ip.Destination), nft.Drop())
	}
}

// check reads the size of the table, and takes a census if one is due. A census of 250,000 entries takes about 0.5 s.
func (t *connectionTable) check() (pause time.Duration, err error) {
	entries, capacity := t.usage()
	t.lowest = min(t.lowest, entries)
	crowded := capacity > 0 && entries > limitMark.of(capacity)
	grown := entries-t.lowest > capacity/32
	stale := time.Since(t.counted) >= recountInterval
	if crowded && (grown || stale) || t.filter.present && stale {
		err = t.enforce(capacity)
		t.counted = time.Now()
		t.lowest, _ = t.usage()
	}
	if entries > capacity/2 {
		return busyPoll, err
	}
	return idlePoll, err
}

// enforce takes a census, limits the workloads that exceed their shares, and deletes their excess entries.
func (t *connectionTable) enforce(capacity int) error {
	interfaces := t.interfaces()
	owners, err := newOwners(interfaces)
	if err != nil {
		return err
	}
	c := census{capacity: capacity, used: map[Workload]int{}}
	held := map[holding]int{}
	_, err = conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		if w, owned := owners.of(e); owned {
			c.used[w]++
			held[holding{w, stateOf(e)}]++
		} else {
			c.unowned++
		}
		return conntrack.Keep
	}})
	if err != nil {
		return err
	}
	blocked := t.block(c, interfaces) // deleting entries helps even if the kernel cannot have the filter
	victims := t.victims(c, held)
	if len(victims) == 0 {
		return blocked
	}
	_, err = conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		w, owned := owners.of(e)
		h := holding{w, stateOf(e)}
		if !owned || victims[h] == 0 {
			return conntrack.Keep
		}
		victims[h]--
		c.used[w]--
		return conntrack.Delete
	}})
	if err != nil {
		return errors.Join(blocked, err)
	}
	return t.block(c, interfaces) // releases the workloads whose excess consisted of closed connections
}

// block updates the limits and the filter.
func (t *connectionTable) block(c census, interfaces []Interface) error {
	t.update(c)
	sets := elements{addressSets[nft.IPv4]: nil, addressSets[nft.IPv6]: nil}
	for _, i := range interfaces {
		if !t.limited[i.Workload] {
			continue
		}
		for _, addr := range i.Addrs {
			set := addressSets[nft.IPOf(addr)]
			sets[set] = append(sets[set], nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	return t.filter.set(sets)
}

// victims returns how many entries of each kind to delete. Nobody needs the entries of closed connections, so a
// workload loses as many of those as its release requires.
func (t *connectionTable) victims(c census, held map[holding]int) map[holding]int {
	victims := map[holding]int{}
	toRelease, toEvict := c.excess(releaseMark), c.excess(evictMark)
	take := func(h holding, wanted int) int {
		n := max(0, min(wanted, held[h]))
		if n > 0 {
			victims[h] = n
		}
		return n
	}
	for w := range t.limited {
		taken := take(holding{w, closed}, toRelease[w])
		taken += take(holding{w, unanswered}, toEvict[w]-taken)
		take(holding{w, open}, toEvict[w]-taken)
	}
	return victims
}

// A state classifies connections by the harm that the loss of their entries does.
type state uint8

const (
	closed state = iota
	unanswered
	open
)

func stateOf(e *conntrack.Entry) state {
	switch {
	case e.Closed():
		return closed
	case !e.Replied:
		return unanswered
	}
	return open
}

// A holding stands for a workload's entries in one state.
type holding struct {
	Workload
	state
}

// owners attributes conntrack entries to workloads.
type owners struct {
	workloads map[netip.Addr]Workload
	host      map[netip.Addr]bool
}

func newOwners(interfaces []Interface) (o owners, err error) {
	o.workloads = map[netip.Addr]Workload{}
	for _, i := range interfaces {
		for _, addr := range i.Addrs {
			o.workloads[addr] = i.Workload
		}
	}
	o.host, err = conntrack.HostAddrs(0)
	return o, err
}

// of returns the client of a connection, or the server if the client is on another machine. The connections that
// the host itself opens have no owner.
func (o owners) of(e *conntrack.Entry) (w Workload, owned bool) {
	client := e.Original.Source.Addr()
	w, owned = o.workloads[client]
	if owned || o.host[client] {
		return w, owned
	}
	w, owned = o.workloads[e.Reply.Source.Addr()]
	return w, owned
}
