// Package flowtable mirrors the flows that are installed in the kernel, or are about to be. It
// tracks their statistics and quotas, and decides which flows must change after a new translation.
package flowtable

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/internal/quota"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// Table holds the flows. It is safe for concurrent use. Flows are spread over locks by their MAC address, so that handlers of
// upcalls do not wait for each other. The zero value is empty.
type Table struct {
	shards     [translate.Shards]tableShard
	names      [translate.Shards]nameShard
	count      atomic.Int64
	of         [quota.NumOrigins]atomic.Int64
	transients transients
}

// tableShard holds the flows of some MAC addresses.
type tableShard struct {
	mu    sync.Mutex
	byMAC map[overlay.MAC]map[translate.FlowKey]*Entry
}

// nameShard maps UFIDs to flow keys. Lock order: tableShard.mu before nameShard.mu.
type nameShard struct {
	mu   sync.Mutex
	keys map[odp.UFID]translate.FlowKey
}

// Entry is the state of one flow. It is guarded by the lock of its shard.
type Entry struct {
	UFID    odp.UFID
	Actions []translate.Action
	Expires time.Time // zero unless the flow is transient

	Settles  time.Time // until then, a new relay flow may be part of a routing loop
	Reversed time.Time // since when its frames have contradicted the routes, or zero

	Keeps   bool               // Actions differs from the translation because of a retained tunnel
	Standby []translate.Action // retained tunnels that the frames have left; not in the kernel
	// Adopted marks a flow from a previous run. Its VNI cannot be mapped to peers until the mesh
	// has reconnected.
	Adopted bool

	Packets, Bytes uint64    // as last read
	Used           time.Time // when the flow was last put, or a sweep last saw traffic on it
	Seen           uint64    // number of the last sweep that saw the flow, or that preceded its creation

	Recent    uint64 // frames that the last sweep has counted, plus the frames reported since
	ReportsTo uint32 // the upcall socket to which the kernel reports each frame, or 0
}

func (t *Table) shard(m overlay.MAC) *tableShard { return &t.shards[translate.Shard(m)] }

func (t *Table) name(id odp.UFID) *nameShard {
	if id == "" {
		return &t.names[0]
	}
	return &t.names[id[0]%translate.Shards]
}

// add adjusts the flow counts by n, which is 1 for a new flow and -1 for a removed flow.
func (t *Table) add(k translate.FlowKey, n int64) {
	t.count.Add(n)
	if o, has := k.Origin(); has {
		t.of[o].Add(n)
	}
}

// Placement tells the caller of Put which requests to send to the kernel.
type Placement struct {
	UFID        odp.UFID
	Known       bool       // the kernel has the flow: only its actions change
	Overlapping []odp.UFID // flows that have to be deleted first
}

// Put records a flow that is about to be put into the kernel. The statistics of a known flow continue.
func (t *Table) Put(k translate.FlowKey, r translate.Result, now time.Time, sweep uint64) (p Placement) {
	expires := t.expiry(k, r, now)
	s := t.shard(k.MAC)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byMAC == nil {
		s.byMAC = map[overlay.MAC]map[translate.FlowKey]*Entry{}
	}
	same := s.byMAC[k.MAC]
	if same == nil {
		same = map[translate.FlowKey]*Entry{}
		s.byMAC[k.MAC] = same
	}
	for other, e := range same {
		if k.Overlaps(other) {
			p.Overlapping = append(p.Overlapping, e.UFID)
			t.forget(s, other)
		}
	}
	e := same[k]
	if p.Known = e != nil; !p.Known {
		s.byMAC[k.MAC] = same // forget deletes an empty map
		e = &Entry{UFID: k.UFID(), Seen: sweep}
		if k.Kind == translate.KindRelay {
			e.Settles = now.Add(retain.SettleTime)
		}
		same[k] = e
		t.add(k, 1)
		t.setName(e.UFID, k)
	}
	e.Actions, e.Keeps, e.Adopted, e.Used, e.Expires = r.Actions, false, false, now, expires
	p.UFID = e.UFID
	return p
}

// Adopt records a flow that a previous run left in the kernel.
func (t *Table) Adopt(k translate.FlowKey, actions []translate.Action, st odp.FlowStats, now time.Time) {
	t.Put(k, translate.Result{Actions: actions}, now, 0)
	t.Update(k, func(e *Entry) { e.Adopted, e.Settles, e.Packets, e.Bytes = true, time.Time{}, st.Packets, st.Bytes })
}

func (t *Table) setName(id odp.UFID, k translate.FlowKey) {
	n := t.name(id)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.keys == nil {
		n.keys = map[odp.UFID]translate.FlowKey{}
	}
	n.keys[id] = k
}

// Lookup returns the key of a flow by its UFID.
func (t *Table) Lookup(id odp.UFID) (k translate.FlowKey, ok bool) {
	n := t.name(id)
	n.mu.Lock()
	defer n.mu.Unlock()
	k, ok = n.keys[id]
	return k, ok
}

// Forget removes a flow from the table and returns its UFID; "" if it is not known.
func (t *Table) Forget(k translate.FlowKey) odp.UFID {
	s := t.shard(k.MAC)
	s.mu.Lock()
	defer s.mu.Unlock()
	return t.forget(s, k)
}

func (t *Table) forget(s *tableShard, k translate.FlowKey) odp.UFID {
	same := s.byMAC[k.MAC]
	e := same[k]
	if e == nil {
		return ""
	}
	if delete(same, k); len(same) == 0 {
		delete(s.byMAC, k.MAC)
	}
	t.add(k, -1)
	n := t.name(e.UFID)
	n.mu.Lock()
	delete(n.keys, e.UFID)
	n.mu.Unlock()
	return e.UFID
}

// Update calls f for a flow with its entry locked. It returns false if the flow is not known.
func (t *Table) Update(k translate.FlowKey, f func(*Entry)) bool {
	s := t.shard(k.MAC)
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.byMAC[k.MAC][k]
	if e != nil {
		f(e)
	}
	return e != nil
}

// Forwards reports whether the table has the flow and the flow is not a drop flow.
func (t *Table) Forwards(k translate.FlowKey) (yes bool) {
	t.Update(k, func(e *Entry) { yes = len(e.Actions) > 0 })
	return yes
}

// IntoTunnel returns the actions of a flow if they include a tunnel, and otherwise nil.
func (t *Table) IntoTunnel(k translate.FlowKey) (actions []translate.Action) {
	t.Update(k, func(e *Entry) {
		if slices.ContainsFunc(e.Actions, intoTunnel) {
			actions = slices.Clone(e.Actions)
		}
	})
	return actions
}

// KeysOf returns the keys of the flows with a MAC address.
func (t *Table) KeysOf(m overlay.MAC) []translate.FlowKey {
	s := t.shard(m)
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.byMAC[m]))
}

// Keys returns the keys of all flows.
func (t *Table) Keys() (keys []translate.FlowKey) {
	keys = slices.Grow(keys, t.Len())
	t.Each(func(k translate.FlowKey, _ *Entry) { keys = append(keys, k) })
	return keys
}

// Each calls f for all flows, with the entries of a shard locked.
func (t *Table) Each(f func(translate.FlowKey, *Entry)) {
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		for _, same := range s.byMAC {
			for k, e := range same {
				f(k, e)
			}
		}
		s.mu.Unlock()
	}
}

// Len returns the number of flows.
func (t *Table) Len() int { return int(t.count.Load()) }

// Clear removes all flows from the table.
func (t *Table) Clear() {
	for _, k := range t.Keys() {
		t.Forget(k)
	}
}
