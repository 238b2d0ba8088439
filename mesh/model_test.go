package mesh

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	modelHosts = 5
	// modelSettle covers the timeout of idle connections, redialling, and a few rounds of anti-entropy.
	modelSettle = 6 * time.Minute
)

// TestModelSimulation drives routers, maps and states through partitions, stalls, restarts, departures
// and clock skew, and checks the guarantees of docs/guides/mesh.md. Each round has a phase of random faults,
// after which the mesh must converge, and then checks the promises that hold in a healthy mesh.
//
// The seed determines the operations and faults, but not the scheduling of goroutines. With an odd seed,
// tombstones expire during the partitions.
func TestModelSimulation(t *testing.T) {
	labtest.Heavy(t)
	for _, seed := range seeds(t, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &model{t: t, net: meshtest.NewNetwork(time.Millisecond), random: rand.New(rand.NewPCG(seed, 2)), writes: map[string]*modelWrite{}}
				m.tombstoneTTL = []time.Duration{time.Hour, 10 * time.Second}[seed%2]
				for i := range m.procs {
					m.start(i)
				}
				time.Sleep(time.Minute)
				promises := []func(){m.checkFreeze, m.checkLeave, m.checkCrash, m.checkRestartedWriter, m.checkPartition, m.checkTombstones}
				for _, i := range m.random.Perm(len(promises)) {
					for range 60 {
						m.step()
					}
					m.settle()
					promises[i]()
				}
				m.settle()
			})
		})
	}
}

// A model knows every write, and runs one process on each host.
type model struct {
	t      *testing.T
	net    *meshtest.Network
	random *rand.Rand
	procs  [modelHosts]*modelProcess

	tombstoneTTL time.Duration

	mu     sync.Mutex             // guards writes, and the observations of the processes
	writes map[string]*modelWrite // by value, which is unique
}

// A modelWrite is a Set or a Delete. The prefix of its key says how the key is used:
//
//	once/    is written only once
//	honest/  is written and deleted by peers with a correct clock, and never expires
//	any/     is written by any peer, with any options
type modelWrite struct {
	key, value   string
	by           *modelProcess
	at           time.Time
	ttl          time.Duration
	tied, delete bool // tied means WhileMember
}

// A modelProcess is one run of a peer, with everything that it has observed.
type modelProcess struct {
	*replicaPeer
	skew time.Duration
	meta string

	peers      map[peer.Name]Peer // the result of applying the events of WatchPeers
	events     []string
	shown      map[string]string // the result of applying the events of Watch
	shownSlow  map[string]string // the same for a slow consumer of WatchPrefix
	superseded map[string]bool   // values that it has seen being replaced, deleted or expiring
}

func (m *model) running(p *modelProcess) bool { return slices.Contains(m.procs[:], p) }

// start starts a process on host i. The last two hosts have wrong clocks.
func (m *model) start(i int) *modelProcess {
	p := &modelProcess{peers: map[peer.Name]Peer{}, shown: map[string]string{}, shownSlow: map[string]string{}, superseded: map[string]bool{}}
	if i >= modelHosts-2 {
		p.skew = []time.Duration{24 * time.Hour, 10 * time.Second, -24 * time.Hour}[m.random.IntN(3)]
	}
	p.replicaPeer = startReplicaWithTombstones(m.t, inMemory(m.net, i+1, 1+(i+1)%modelHosts, 1+(i+2)%modelHosts), p.skew, m.tombstoneTTL)
	m.procs[i] = p
	go func() {
		for e := range p.WatchPeers(m.t.Context()) {
			m.observePeer(p, e)
		}
	}()
	go func() {
		for e := range p.kv.Watch(m.t.Context()) {
			m.observeKey(p, e)
		}
	}()
	go func() {
		for e := range p.kv.WatchPrefix(m.t.Context(), "any/") {
			m.mu.Lock()
			applyEvent(p.shownSlow, e)
			m.mu.Unlock()
			select {
			case <-time.After(3 * time.Second):
			case <-m.t.Context().Done():
			}
		}
	}()
	synctest.Wait()
	return p
}

func applyEvent(content map[string]string, e gossip.MapEvent) {
	if content[e.Key] = string(e.Value); e.Deleted {
		delete(content, e.Key)
	}
}

// observePeer checks that each peer's events are a join, updates, and a leave or a failure.
func (m *model) observePeer(p *modelProcess, e PeerEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, live := p.peers[e.Peer.Name]
	assert.Equal(m.t, e.Kind != PeerJoined, live, "order of events: %+v", e)
	assert.True(m.t, !live || before.UID == e.Peer.UID, "a restart must be reported: %+v", e)
	if p.peers[e.Peer.Name] = e.Peer; e.Kind == PeerLeft || e.Kind == PeerFailed {
		delete(p.peers, e.Peer.Name)
	}
	p.events = append(p.events, describe(e.Kind, e.Peer.Name, e.Reason))
}

// observeKey checks that a value does not return. The exception is a WhileMember value that may have
// disappeared together with its writer, who can be back by the time the event arrives.
func (m *model) observeKey(p *modelProcess, e gossip.MapEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.writes[p.shown[e.Key]]; old != nil && old.value != string(e.Value) {
		writer, member := p.Member(old.by.Self().Name)
		if !old.tied || !e.Deleted && member && writer.UID == old.by.Self().UID {
			p.superseded[old.value] = true
		}
	}
	assert.False(m.t, p.superseded[string(e.Value)], "%s: the replaced value %s=%s has returned", p.Self().Name, e.Key, e.Value)
	applyEvent(p.shown, e)
}

// write performs w, and checks that it replaces what the writer could see.
func (m *model) write(p *modelProcess, w modelWrite) *modelWrite {
	time.Sleep(time.Millisecond) // no two writes have the same time
	m.mu.Lock()
	w.value, w.by, w.at = fmt.Sprint("v", len(m.writes)), p, time.Now()
	if w.key == "once/" {
		w.key += w.value
	}
	m.writes[w.value] = &w
	m.mu.Unlock()
	var options []gossip.SetOption
	if w.tied {
		options = append(options, gossip.WhileMember())
	}
	if w.ttl > 0 {
		options = append(options, gossip.WithTTL(w.ttl))
	}
	synctest.Wait()
	if old := p.get(w.key); old != "" {
		m.mu.Lock()
		p.superseded[old] = true
		m.mu.Unlock()
	}
	if w.delete {
		require.NoError(m.t, p.kv.Delete(w.key))
	} else {
		require.NoError(m.t, p.kv.Set(w.key, []byte(w.value), options...))
	}
	require.Equal(m.t, w.result(), p.get(w.key))
	require.Equal(m.t, w.at, time.Now(), "writes never wait for the network")
	return &w
}

func (w *modelWrite) result() string {
	if w.delete {
		return ""
	}
	return w.value
}

// step performs one random operation or fault, and lets some time pass.
func (m *model) step() {
	i, chance := m.random.IntN(modelHosts), func(n int) bool { return m.random.IntN(n) == 0 }
	p := m.procs[i]
	switch op := m.random.IntN(30); {
	case op < 12:
		w := modelWrite{key: fmt.Sprint("any/", m.random.IntN(4)), tied: chance(2), delete: chance(8)}
		if chance(2) {
			w.ttl = time.Duration(1+m.random.IntN(40)) * time.Second
		}
		m.write(p, w)
	case op < 17 && p.skew == 0:
		m.write(p, modelWrite{key: fmt.Sprint("honest/", m.random.IntN(6)), delete: chance(4)})
	case op < 19:
		p.tag(m.write(p, modelWrite{key: "once/", tied: chance(2)}).value)
	case op < 20:
		p.meta = fmt.Sprint(m.random.Uint64())
		require.NoError(m.t, p.SetMeta(p.meta))
	case op < 21:
		m.flush(p)
	case op < 22:
		_ = m.leave(p)
		m.start(i)
	case op < 23:
		p.crash()
		m.start(i)
	case op < 24:
		m.freeze(i, time.Duration(m.random.IntN(90_000))*time.Millisecond)
	case op < 25:
		m.net.Reset(host(i+1), host(1+m.random.IntN(modelHosts)))
	case op < 28:
		m.partition(m.random.Uint64())
	default:
		m.partition(0)
	}
	time.Sleep(time.Duration(m.random.Int64N(int64([]time.Duration{10 * time.Millisecond, 2 * time.Second, time.Minute}[m.random.IntN(3)]))))
}

// partition separates the hosts whose bits are set from the other hosts, and heals all other links.
func (m *model) partition(side uint64) {
	for i := range modelHosts {
		for j := range i {
			if side>>i&1 != side>>j&1 {
				m.net.Cut(host(i+1), host(j+1))
			} else {
				m.net.Heal(host(i+1), host(j+1))
			}
		}
	}
}

// freeze stops the traffic and the event loop of host i for a while.
func (m *model) freeze(i int, d time.Duration) {
	m.partition(1 << i)
	<-m.procs[i].loop.Do(func() { time.Sleep(d) })
	m.partition(0)
}

// content returns the entries under a prefix, and checks their order.
func (m *model) content(p *modelProcess, prefix string) map[string]string {
	content, last := map[string]string{}, ""
	for key, value := range p.kv.Prefix(prefix) {
		require.True(m.t, key > last && strings.HasPrefix(key, prefix), "%q follows %q", key, last)
		content[key], last = string(value), key
	}
	return content
}

// permanent returns the keys of p that nothing can remove.
func (m *model) permanent(p *modelProcess) map[string]string {
	content := m.content(p, "once/")
	maps.DeleteFunc(content, func(_, value string) bool { return m.writes[value].tied })
	return content
}

// requireHeld checks that each entry and each tag is held by a process other than p.
func (m *model) requireHeld(p *modelProcess, entries map[string]string, tags gossip.Set) {
	synctest.Wait()
	others := slices.DeleteFunc(slices.Clone(m.procs[:]), func(q *modelProcess) bool { return q == p })
	for key, value := range entries {
		require.True(m.t, slices.ContainsFunc(others, func(q *modelProcess) bool { return q.get(key) == value }), "%s was not handed over", key)
	}
	for _, tag := range tags {
		require.True(m.t, slices.ContainsFunc(others, func(q *modelProcess) bool { return slices.Contains(q.tags.Value(), tag) }), "tag %s was not handed over", tag)
	}
}

// flush writes and flushes. It may fail, but success means that another peer has the data.
func (m *model) flush(p *modelProcess) {
	p.tag(m.write(p, modelWrite{key: "once/"}).value)
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
	defer cancel()
	if entries := m.permanent(p); p.kv.Flush(ctx) == nil {
		m.requireHeld(p, entries, nil)
	}
	if tags := p.tags.Value(); p.tags.Flush(ctx) == nil {
		m.requireHeld(p, nil, tags)
	}
}

// leave is like flush for Leave.
func (m *model) leave(p *modelProcess) error {
	defer p.crash()
	p.tag(m.write(p, modelWrite{key: "once/"}).value)
	entries, tags, alone, began := m.permanent(p), p.tags.Value(), len(p.Members()) == 1, time.Now()
	err := p.Leave(m.t.Context())
	require.LessOrEqual(m.t, time.Since(began), leaveTimeout)
	if err == nil && !alone { // the last member ends its part of the mesh
		m.requireHeld(p, entries, tags)
	}
	return err
}

// settle heals the network, and checks the state on which the peers converge.
func (m *model) settle() {
	t, kept, tags := m.t, map[string]string{}, gossip.Set{}
	for _, p := range m.procs {
		maps.Copy(kept, m.permanent(p))
		tags, _ = tags.Merge(p.tags.Value())
	}
	m.partition(0)
	time.Sleep(modelSettle)
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	final := m.content(m.procs[0], "")
	for _, p := range m.procs {
		require.Equal(t, final, m.content(p, ""), "maps converge")
		require.Equal(t, final, p.shown, "a watcher sees the final state")
		require.Equal(t, m.content(p, "any/"), p.shownSlow, "a slow watcher sees the final state")
		require.ElementsMatch(t, tags, p.tags.Value(), "states converge")
		require.Len(t, p.Members(), modelHosts)
		require.Len(t, p.peers, modelHosts)
		for i, q := range p.Peers() {
			require.Equal(t, q, p.peers[q.Name], "the events reproduce Peers")
			require.Equal(t, m.procs[i].Self(), q.Member)
			require.Equal(t, m.procs[i].meta, q.Meta)
		}
		p.events = nil
	}
	for key, value := range kept {
		require.Equal(t, value, final[key], "an entry that any peer holds reaches all peers")
	}
	for key, value := range final {
		w := m.writes[value]
		require.Zero(t, w.ttl, "%s has outlived its TTL", key)
		require.True(t, !w.tied || m.running(w.by), "%s has outlived its writer", key)
	}
	for _, w := range m.writes {
		if !m.running(w.by) || strings.HasPrefix(w.key, "any/") || final[w.key] == w.result() {
			continue
		}
		// The write cannot have been lost, since its writer is running. So a later write must have won,
		// or else the tombstone of this or a later Delete expired before it met an earlier write.
		require.True(t, slices.ContainsFunc(slices.Collect(maps.Values(m.writes)), func(later *modelWrite) bool {
			won := later.at.After(w.at) && later.result() == final[w.key]
			expired := later.delete && !later.at.Before(w.at) && m.tombstoneTTL < modelSettle
			return later.key == w.key && (won || expired)
		}), "%s=%q has lost to the earlier write %q", w.key, w.result(), final[w.key])
	}
}

// expect checks the membership events that all processes except p have seen since the last check.
func (m *model) expect(p *modelProcess, want ...string) {
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, q := range m.procs {
		if q != p {
			require.Equal(m.t, want, q.events, "events of %s", q.Self().Name)
		}
		q.events = nil
	}
}

// checkFreeze checks the timing of failure reports, and that a short freeze loses no state.
func (m *model) checkFreeze() {
	i := m.random.IntN(modelHosts)
	p, other := m.procs[i], m.procs[(i+1)%modelHosts]
	timeout, tied := p.cfg.FailureTimeout, m.write(p, modelWrite{key: "once/", tied: true})
	lease := m.write(p, modelWrite{key: "any/lease", ttl: time.Minute})
	time.Sleep(time.Second)
	m.freeze(i, timeout*49/100)
	time.Sleep(2 * timeout)
	m.expect(p)
	m.freeze(i, timeout)
	m.expect(p, describe(PeerFailed, p.Self().Name, reasonSilent))
	require.Len(m.t, other.Members(), modelHosts)
	require.Equal(m.t, tied.value, other.get(tied.key))
	time.Sleep(timeout)
	m.expect(p, describe(PeerJoined, p.Self().Name, reasonRecovered))

	time.Sleep(time.Until(lease.at.Add(lease.ttl - 100*time.Millisecond)))
	for _, want := range []string{lease.value, ""} {
		for _, q := range m.procs {
			require.Equal(m.t, want, q.get(lease.key), "a TTL does not depend on clocks")
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// checkLeave checks that Leave succeeds and is reported, and that WaitSync returns with everything.
func (m *model) checkLeave() {
	i := m.random.IntN(modelHosts)
	p, other := m.procs[i], m.procs[(i+1)%modelHosts]
	bulk := strings.Repeat("x", 500<<10)
	for k := range 6 { // more than fits in a broadcast
		require.NoError(m.t, p.kv.Set(fmt.Sprint("bulk/", k), []byte(bulk), gossip.WithTTL(time.Minute)))
	}
	require.NoError(m.t, m.leave(p))
	require.True(m.t, slices.ContainsFunc(m.procs[:], func(q *modelProcess) bool { return q != p && q.get("bulk/5") == bulk }), "Leave has lost writes")
	time.Sleep(10 * time.Second)
	m.expect(p, describe(PeerLeft, p.Self().Name, reasonLeft))

	p = m.start(i)
	require.NoError(m.t, p.WaitSync(m.t.Context()))
	require.Len(m.t, p.Peers(), modelHosts)
	require.NoError(m.t, p.kv.WaitSync(m.t.Context()))
	require.True(m.t, maps.Equal(m.content(other, ""), m.content(p, "")), "WaitSync has returned early")
	require.NoError(m.t, p.tags.WaitSync(m.t.Context()))
	require.Equal(m.t, other.tags.Value(), p.tags.Value())
}

// checkCrash checks that a crash is reported, and removes the WhileMember entries but no flushed write.
func (m *model) checkCrash() {
	i := m.random.IntN(modelHosts)
	p, other := m.procs[i], m.procs[(i+1)%modelHosts]
	tied, free := m.write(p, modelWrite{key: "once/", tied: true}), m.write(p, modelWrite{key: "once/"})
	require.NoError(m.t, p.kv.Flush(m.t.Context()))
	p.crash()
	time.Sleep(5 * time.Second)
	m.expect(p, describe(PeerFailed, p.Self().Name, reasonDisconnected))
	require.Empty(m.t, other.get(tied.key))
	require.Equal(m.t, free.value, other.get(free.key))
	m.start(i)
}

// checkRestartedWriter checks that a peer with a correct clock can overwrite every key as soon as it
// starts, whichever clocks stamped the earlier values.
func (m *model) checkRestartedWriter() {
	for _, p := range m.procs {
		m.write(p, modelWrite{key: fmt.Sprint("any/", m.random.IntN(4))})
	}
	time.Sleep(time.Second)
	m.procs[0].crash()
	time.Sleep(10 * time.Second)
	m.partition(1)
	p := m.start(0)
	var writes []*modelWrite
	for k := range 4 {
		writes = append(writes, m.write(p, modelWrite{key: fmt.Sprint("any/", k)}))
	}
	m.partition(0)
	time.Sleep(time.Minute)
	for _, w := range writes {
		require.Equal(m.t, w.value, m.procs[1].get(w.key))
	}
}

// checkTombstones checks that tombstones expire, and that a peer that was cut off for longer than that
// does not bring a deleted value back.
func (m *model) checkTombstones() {
	i := m.random.IntN(modelHosts)
	p, other := m.procs[i], m.procs[(i+1)%modelHosts]
	free, tied := m.write(p, modelWrite{key: "any/0"}), m.write(p, modelWrite{key: "any/1", tied: true})
	time.Sleep(time.Second)
	m.partition(1 << i)
	m.write(other, modelWrite{key: free.key, delete: true})
	m.write(other, modelWrite{key: tied.key, delete: true})
	require.GreaterOrEqual(m.t, other.kv.Status().Tombstones, 2)
	time.Sleep(m.tombstoneTTL + time.Second)
	require.Zero(m.t, other.kv.Status().Tombstones)
	require.Equal(m.t, free.value, p.get(free.key))
	m.settle()
	require.Empty(m.t, p.get(free.key)+p.get(tied.key))
}

// checkPartition checks that the WhileMember entries of a peer that is cut off disappear, and that they
// return afterwards unless they were replaced.
func (m *model) checkPartition() {
	i := m.random.IntN(modelHosts)
	p, other := m.procs[i], m.procs[(i+1)%modelHosts]
	kept, replaced := m.write(p, modelWrite{key: "once/", tied: true}), m.write(p, modelWrite{key: "any/0", tied: true})
	time.Sleep(time.Second)
	m.partition(1 << i)
	m.write(other, modelWrite{key: replaced.key, ttl: time.Second})
	time.Sleep(modelSettle)
	require.Empty(m.t, other.get(kept.key))
	m.settle()
	require.Equal(m.t, kept.value, other.get(kept.key))
	require.Empty(m.t, p.get(replaced.key))
}
