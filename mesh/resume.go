package mesh

import (
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/bootid"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// maxResumeAge is how long the state of a stopped peer is worth using.
	maxResumeAge = time.Minute
	// maxResumedMACs limits the FDB entries in that state, because saving them prolongs the restart.
	maxResumedMACs = 4096
	// versionMargin covers the announcements of a peer's entry that follow PrepareRestart.
	versionMargin = 1000
)

// resumeState is what Router.PrepareRestart passes to Router.Resume.
type resumeState struct {
	Name       peer.Name          `json:"name"`
	Version    uint64             `json:"version"` // of its topology entry
	Stopped    time.Time          `json:"stopped"`
	Targets    []string           `json:"targets"`
	Neighbours []dial.Former      `json:"neighbours"`
	MACs       []vswitch.MACEntry `json:"macs"`
	Boot       string             `json:"boot,omitempty"` // empty if it is unknown, and in the state of release 0.9
}

// resumeState returns the state without the FDB. It must be called on the loop.
func (r *Router) resumeState() resumeState {
	s := resumeState{Name: r.cfg.Name, Version: r.topo.Own().Version, Stopped: time.Now(), Targets: r.planner.ConfiguredAddresses()}
	for _, n := range r.neighbours {
		former := r.planner.FormerOf(n.dialInfo())
		former.Dials = former.Dials && n.fastFailover
		s.Neighbours = append(s.Neighbours, former)
	}
	for _, former := range r.planner.Expected() {
		if !r.connected(former.Name) {
			s.Neighbours = append(s.Neighbours, former)
		}
	}
	return s
}

// encode returns the state together with the most recently used FDB entries.
func (s resumeState) encode(macs []vswitch.MACEntry) []byte {
	slices.SortFunc(macs, func(a, b vswitch.MACEntry) int { return b.LastSeen.Compare(a.LastSeen) })
	s.MACs = macs[:min(len(macs), maxResumedMACs)]
	data, _ := json.Marshal(s) // all fields can be encoded
	return data
}

func parseResumeState(data []byte) (s resumeState, err error) {
	if err := json.Unmarshal(data, &s); err != nil {
		return s, err
	}
	if len(s.Neighbours) > topology.MaxPeers || len(s.MACs) > maxResumedMACs {
		return s, errors.New("too many entries")
	}
	if s.Version >= topology.MaxVersion/2 {
		return s, errors.New("version out of range")
	}
	invalidNeighbour := func(f dial.Former) bool { return !f.Name.IsValid() || !f.Addr.IsValid() }
	invalidMAC := func(e vswitch.MACEntry) bool { return !e.Peer.IsValid() }
	if slices.ContainsFunc(s.Neighbours, invalidNeighbour) || slices.ContainsFunc(s.MACs, invalidMAC) {
		return s, errors.New("invalid peer name or address")
	}
	return s, nil
}

// Resume continues from the state that [Router.PrepareRestart] has left in [Config.Store], and deletes that state.
// A [DataPlane] calls it before it runs the mesh and the switch. The router then reconnects to its former neighbours at
// once, and the switch holds the frames from its port until their paths work.
//
// Resume ignores state that is damaged, is older than a minute, or belongs to another peer or to another boot of
// the machine. It also ignores the state if all targets have been replaced, because the peer may now belong to
// another mesh.
func (r *Router) Resume() {
	r.records.load(record.Restart, func(data []byte) error {
		// If this run crashes, the next run must not restore an FDB whose addresses may have moved by then.
		r.records.saveBriefly(record.Restart, nil)

		s, err := parseResumeState(data)
		if err != nil || !s.isRecent() {
			return err
		}

		<-r.loop.Do(func() {
			if s.Name == r.cfg.Name && sameMesh(s.Targets, r.planner.ConfiguredAddresses()) {
				r.resume(s)
			}
		})
		return nil
	})
}

// isRecent reports whether the state was saved a short time ago, and in this boot.
func (s resumeState) isRecent() bool {
	if s.Boot != "" && s.Boot != bootid.Read("") {
		return false
	}

	age := time.Since(s.Stopped)
	return age >= 0 && age < maxResumeAge
}

// sameMesh reports whether two lists of targets have a target in common, or are both empty.
func sameMesh(before, now []string) bool {
	return len(before)+len(now) == 0 || slices.ContainsFunc(before, func(target string) bool { return slices.Contains(now, target) })
}

// resume must be called on the loop.
func (r *Router) resume(s resumeState) {
	// The other peers may still have the previous entry, and would ignore the new entry until its version is higher.
	r.topo.SetOwn(func(own *topology.Entry) { own.Version = max(own.Version, s.Version+versionMargin) })
	now, peersGiveUp := time.Now(), s.Stopped.Add(vswitch.RestartTimeout)
	var expected []peer.Name
	for _, former := range s.Neighbours {
		until := peersGiveUp
		former.Dials = former.Dials && now.Before(peersGiveUp)
		if !former.Dials {
			until = now.Add(vswitch.RestartTimeout)
		}
		r.planner.Resume(former, until)
		expected = append(expected, former.Name)
	}
	if r.sw() == nil {
		return
	}
	f := r.sw().Forwarder()
	for _, e := range s.MACs {
		if e.Peer == r.cfg.Name {
			f.LearnLocal(e.LastSeen, e.MAC)
		} else {
			f.LearnRemote(e.LastSeen, e.MAC, e.Peer)
			expected = append(expected, e.Peer)
		}
	}
	slices.Sort(expected)
	f.Expect(slices.Compact(expected)...)
}
