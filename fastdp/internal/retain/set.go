package retain

import (
	"maps"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// silenceLimit is how long a host without a daemon may send nothing before its hold time is no longer
// renewed. It matches the ageing time of a Linux bridge, so that occasional traffic is enough.
const silenceLimit = 5 * time.Minute

// A Set holds the records of one datapath. Call [Set.Tick] after each event, and whenever its deadline has
// come. A Set is not safe for concurrent use.
type Set struct {
	self overlay.MAC // the echo address of this peer
	hold time.Duration

	records  map[Key]*record
	heard    map[netip.Addr]time.Time // when each host's kernel last sent a frame
	snapshot *Snapshot
}

// NewSet returns a Set that keeps each tunnel for the hold time after its link has gone.
func NewSet(self peer.Name, hold time.Duration) *Set {
	return &Set{
		self: echo.MAC(self), hold: hold,
		records: map[Key]*record{}, heard: map[netip.Addr]time.Time{}, snapshot: new(Snapshot),
	}
}

// Observe compares the records with the mesh. Call it after each change of a link or a route.
func (s *Set) Observe(mesh Mesh, now time.Time) {
	links := merge(mesh.Links())
	for key, l := range links {
		if s.records[key] == nil {
			s.records[key] = new(record)
		}
		s.records[key].link(l)
	}

	for key, r := range s.records {
		if _, linked := links[key]; !linked && r.hasLink() {
			r.unlink(mesh.Sparse(), now, s.hold)
		}
	}

	s.identifyPeers(mesh, links)
	s.identifyRelays()
	s.evict(mesh.Evicted())

	neighbours := neighboursOf(links)
	for _, r := range s.records {
		if r.isMisdirected(mesh, neighbours) {
			r.enter(replaced, now)
		} else {
			r.follow(mesh.Route(r.Peer), now)
		}
	}
}

// evict deletes the records without a link that lead to or through a removed peer. The hold time exists to
// survive crashes and restarts, so a peer that was removed on purpose does not get it.
func (s *Set) evict(evicted map[peer.Name]netip.Addr) {
	if len(evicted) == 0 {
		return
	}

	addrs := map[netip.Addr]bool{}
	for _, addr := range evicted {
		addrs[addr] = addr.IsValid()
	}

	maps.DeleteFunc(s.records, func(_ Key, r *record) bool {
		_, isPeer := evicted[r.Peer]
		_, isRelay := evicted[r.Via]
		return !r.hasLink() && (isPeer || isRelay || addrs[r.Remote])
	})
}

// merge indexes links by their keys. While a connection replaces another, two links share one tunnel.
func merge(list []Link) map[Key]Link {
	links := make(map[Key]Link, len(list))
	for _, l := range list {
		if other, shared := links[l.Key]; shared {
			l.Silent = l.Silent && other.Silent
			if l.Echo == (overlay.MAC{}) {
				l.Echo = other.Echo
			}
		}
		links[l.Key] = l
	}
	return links
}

// neighboursOf returns the peer at the other end of each link.
func neighboursOf(links map[Key]Link) map[Endpoints]peer.Name {
	neighbours := map[Endpoints]peer.Name{}
	for _, l := range links {
		if l.Via == 0 {
			neighbours[l.Endpoints] = l.Peer
		}
	}
	return neighbours
}

// Heard records that the kernel has received frames through a tunnel from an address.
func (s *Set) Heard(from netip.Addr, now time.Time) { s.heard[from] = now }

// Echoed takes a frame with an echo address that has returned. The frame is untrusted.
func (s *Set) Echoed(frame []byte, now time.Time) {
	by, _ := echo.ReflectedBy(frame)
	r := s.records[s.snapshot.byEcho[by]]
	if r != nil && r.test != nil && r.test.Frame(now, frame) {
		s.Heard(r.Remote, now)
	}
}

// Renew restarts the hold time of the hosts that have no link but still exist, and whose kernel keeps
// sending. It returns their addresses.
func (s *Set) Renew(exists func(netip.Addr) bool, now time.Time) (renewed []netip.Addr) {
	maps.DeleteFunc(s.heard, func(_ netip.Addr, last time.Time) bool { return now.Sub(last) >= silenceLimit })

	for addr := range s.heard {
		orphans := s.snapshot.orphans[addr]
		if len(orphans) == 0 || !exists(addr) {
			continue
		}

		for _, key := range orphans {
			s.records[key].ends = now.Add(s.hold)
		}
		renewed = append(renewed, addr)
	}
	return renewed
}

// An Echo is a frame to send through a tunnel.
type Echo struct {
	Tunnel
	Frame []byte
}

// Tick handles the timers. It returns the echo frames to send, and the next deadline or the zero time.
func (s *Set) Tick(now time.Time) (echoes []Echo, next time.Time) {
	changed := false
	for key, r := range s.records {
		if !r.hasLink() && !now.Before(r.ends) {
			delete(s.records, key)
			continue
		}

		if frame := r.tick(s.self, now); frame != nil {
			echoes = append(echoes, Echo{r.Tunnel, frame})
		}
		next = earlier(next, r.deadline())
		changed = changed || r.status() != s.snapshot.Tunnels[key]
	}

	if changed || len(s.records) != len(s.snapshot.Tunnels) {
		s.snapshot = newSnapshot(s.records)
	}
	return echoes, next
}

// Snapshot returns the records as the last call of Tick has left them. The pointer changes only if they have.
func (s *Set) Snapshot() *Snapshot { return s.snapshot }
