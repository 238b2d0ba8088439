package settings

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"sync"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// channel is specified in docs/protocol/node.md.
	channel = "overweave-settings"
	// maxAnnouncement limits the work and the text that a peer can cause. Today's longest announcement has 500 bytes.
	maxAnnouncement = 4096
)

// Peers announces the shared settings of a node, and compares them with the announcements of the other nodes. It is
// safe for concurrent use.
type Peers struct {
	bus           gossip.Bus
	announcements *gossip.Map // by peer name
	own           Shared

	mu           sync.Mutex // guards the fields below
	encoded      []byte
	addressGuard bool
}

// NewPeers joins a bus that is not running yet.
func NewPeers(bus gossip.Bus, own Shared) (p *Peers, err error) {
	p = &Peers{bus: bus, own: own}
	if p.encoded, err = json.Marshal(own); err != nil {
		return nil, err
	}

	always := func(gossip.MapWrite) bool { return true } // the announcements only lead to warnings
	if p.announcements, err = gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: channel, CanWait: always}); err != nil {
		return nil, err
	}
	return p, p.announcements.Set(bus.Self().Name.String(), p.encoded, gossip.WhileMember())
}

// SetAddressGuard announces whether all workloads of this host have the address guard.
func (p *Peers) SetAddressGuard(on bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if on == p.addressGuard {
		return nil
	}

	own := p.own
	own.AddressGuard = on
	encoded, err := json.Marshal(own)
	if err != nil {
		return err
	}
	if err := p.announcements.Set(p.bus.Self().Name.String(), encoded, gossip.WhileMember()); err != nil {
		return err
	}

	p.encoded = encoded
	p.addressGuard = on
	return nil
}

// Run exchanges announcements until ctx is canceled.
func (p *Peers) Run(ctx context.Context) error { return p.announcements.Run(ctx) }

// Problems returns one problem for each value of a setting that differs from the value on this host.
func (p *Peers) Problems() (list []problem.Problem) {
	p.mu.Lock()
	encoded := p.encoded
	p.mu.Unlock()

	var found []difference
	hosts := map[difference][]string{}
	for key, value := range p.announcements.All() {
		if bytes.Equal(value, encoded) {
			continue
		}
		name, err := peer.Parse(key)
		member, reachable := p.bus.Member(name)
		if err != nil || !reachable || name == p.bus.Self().Name {
			continue
		}
		for _, d := range p.own.differences(value) {
			if hosts[d] == nil {
				found = append(found, d)
			}
			hosts[d] = append(hosts[d], cmp.Or(member.Nickname, key))
		}
	}
	for _, d := range found {
		list = append(list, problem.SettingMismatch.New(d.setting, "%s is %s here and %s on %s: %s",
			d.setting, d.here, d.there, phrase.AndMore(hosts[d][0], len(hosts[d])), d.effect))
	}
	return list
}

// Unguarded returns the sorted names of the peers that announce neither the address guard nor the spoof guard. That
// may include this host.
func (p *Peers) Unguarded() (hosts []string) {
	for _, member := range p.bus.Members() {
		var s Shared
		value, _ := p.announcements.Get(member.Name.String())
		valid := len(value) <= maxAnnouncement && json.Unmarshal(value, &s) == nil
		if !valid || !(s.AddressGuard || s.SpoofGuard) {
			hosts = append(hosts, cmp.Or(member.Nickname, member.Name.String()))
		}
	}
	slices.Sort(hosts)
	return hosts
}

type difference struct{ setting, here, there, effect string }

// differences compares s with a peer's announcement. A host may run without addresses or without DNS, for example
// as a relay. Different ranges are left to the allocators, which also detect them on Weave Net.
func (s Shared) differences(announcement []byte) (list []difference) {
	var other Shared
	if len(announcement) > maxAnnouncement || json.Unmarshal(announcement, &other) != nil {
		return nil
	}
	check := func(applies bool, setting, here, there, effect string) {
		if applies && here != there {
			list = append(list, difference{setting, here, there, effect})
		}
	}
	allocating := (s.Range.IsValid() || s.IPv6) && (other.Range.IsValid() || other.IPv6)
	const apart = "the workloads of these hosts may not reach each other"
	check(s.Range.IsValid() && s.Range == other.Range, "default subnet", s.DefaultSubnet.String(), other.DefaultSubnet.String(), apart)
	check(s.Range.IsValid() && other.Range.IsValid(), "reclaim delay", delayText(s.ReclaimAfter), delayText(other.ReclaimAfter),
		"the longer delay applies, and the shorter delay can pause allocation")
	check(allocating, "IPv6", onOff(s.IPv6), onOff(other.IPv6), "only some workloads get IPv6 addresses")
	check(s.Range6.IsValid() && s.Range6 == other.Range6, "IPv6 default subnet", s.Subnet6.String(), other.Subnet6.String(), apart+" via IPv6")
	check(s.Domain != "" && other.Domain != "", "DNS domain", s.Domain, other.Domain, "workloads cannot resolve the names of the other domain")
	check(allocating && other.MTU > 0, "MTU", strconv.Itoa(s.MTU), strconv.Itoa(other.MTU), "large packets can be lost")
	return list
}
