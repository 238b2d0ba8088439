package security

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	absentChannel = "overweave-absent"
	absentMethod  = "absent"
	// absentTimeout and maxCalls are as for a survey. Weave Net never responds.
	absentTimeout = 3 * time.Second
	maxCalls      = 128

	// retirementLead lets a retirement overrule a record that seems slightly newer. Peers notice the
	// loss of a host at different times, and their responses take different times to arrive.
	retirementLead = time.Minute
)

// An AbsentHost is a host that has been in the mesh, is not in the mesh now, and has not left for good.
type AbsentHost struct {
	Name     peer.Name `json:"name"`
	Nickname string    `json:"nickname,omitempty"`
	Seen     time.Time `json:"seen"` // when it was last in the mesh, by the clock of the daemon that reports it
}

// An absence is a record on the wire. It has an age instead of a time, so the peers' clocks need not agree.
type absence struct {
	Name     peer.Name `json:"name"`
	Nickname string    `json:"nickname,omitempty"`
	Retired  bool      `json:"retired,omitempty"`
	Seconds  uint32    `json:"seconds"`
}

// effectiveAge returns the age by which records of the same host are compared. The youngest record wins.
func (a absence) effectiveAge() time.Duration {
	d := time.Duration(a.Seconds) * time.Second
	if a.Retired {
		return d - retirementLead
	}
	return d
}

// An absentFinder combines the host logs of all peers. One log is not enough, because its host may be newer than
// an absent host, or may have been off while that host came or left.
type absentFinder struct {
	bus   gossip.Bus
	calls *rpc.Service
	hosts *hostLog
}

func newAbsentFinder(bus gossip.Bus, hosts *hostLog) (*absentFinder, error) {
	calls, err := rpc.New(rpc.Config{Bus: bus, Channel: absentChannel, Timeout: absentTimeout})
	if err != nil {
		return nil, err
	}

	f := &absentFinder{bus: bus, calls: calls, hosts: hosts}
	rpc.Handle(calls, absentMethod, f.respond)
	return f, nil
}

// respond returns the local records of the hosts that are not present.
func (f *absentFinder) respond(context.Context, peer.Name, struct{}) (list []absence, _ error) {
	for name, h := range f.hosts.snapshot() {
		if !h.present {
			list = append(list, absence{Name: name, Nickname: h.Nickname, Retired: h.Retired, Seconds: uint32(age(h.Seen) / time.Second)})
		}
	}
	return list, nil
}

// list asks all members, and returns the absent hosts, sorted by name.
func (f *absentFinder) list(ctx context.Context) ([]AbsentHost, error) {
	latest := f.collect(ctx)

	hosts := []AbsentHost{}
	for _, name := range slices.Sorted(maps.Keys(latest)) {
		a := latest[name]
		if _, member := f.bus.Member(name); !member && !a.Retired {
			seen := time.Now().Add(-time.Duration(a.Seconds) * time.Second)
			hosts = append(hosts, AbsentHost{Name: name, Nickname: a.Nickname, Seen: seen})
		}
	}
	return hosts, ctx.Err()
}

// collect returns the latest record that any member has for each host.
func (f *absentFinder) collect(ctx context.Context) map[peer.Name]absence {
	var mu sync.Mutex
	latest := map[peer.Name]absence{}

	var calls errgroup.Group
	calls.SetLimit(maxCalls)
	for _, member := range f.bus.Members() {
		calls.Go(func() error {
			var list []absence
			if err := f.calls.Call(ctx, member.Name, absentMethod, struct{}{}, &list); err != nil {
				return nil // Weave Net has no list, and the survey names a peer that does not respond
			}

			mu.Lock()
			defer mu.Unlock()
			for _, a := range list[:min(len(list), maxAbsent)] {
				known, isKnown := latest[a.Name]
				if a.Name.IsValid() && (!isKnown || a.effectiveAge() < known.effectiveAge()) {
					latest[a.Name] = a
				}
			}
			return nil
		})
	}
	_ = calls.Wait() // no call returns an error
	return latest
}

// find returns the absent hosts that have a name or a nickname.
func (f *absentFinder) find(ctx context.Context, text string) (names []peer.Name) {
	hosts, _ := f.list(ctx) // a canceled request finds fewer hosts
	for _, h := range hosts {
		if h.Name.String() == text || (text != "" && strings.EqualFold(h.Nickname, text)) {
			names = append(names, h.Name)
		}
	}
	return names
}
