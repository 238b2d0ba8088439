package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	namesPerHost = 10
	grantTimeout = 30 * time.Second
	// replicaName is the peer name of the shared replicas. No host has it, so they own nothing.
	replicaName = peer.Name(2)
)

// sharedState is the replicated state that all simulated hosts agree on. They share one replica.
type sharedState struct {
	cluster     *cluster
	members     *members
	names, ring *bus
	groups      vswitch.Memberships
	seeds       ipam.Bootstrap
}

func newSharedState(c *cluster) (*sharedState, error) {
	m := &members{byName: map[peer.Name]gossip.Member{}}
	for _, h := range c.hosts {
		m.add(h)
	}
	self := gossip.Member{Name: replicaName}
	s := &sharedState{cluster: c, members: m, names: m.newBus(self), ring: m.newBus(self)}
	if _, err := dns.New(dns.Config{Bus: s.names}); err != nil {
		return nil, err
	}
	s.seeds = ipam.Seed(slices.Collect(maps.Keys(c.hosts))...)
	if _, err := s.startAllocator(c.ctx, s.ring, s.seeds); err != nil {
		return nil, err
	}
	groups := vswitch.Memberships{}
	for _, h := range c.hosts {
		groups[h.name] = vswitch.Announcement{Version: uint64(time.Now().UnixMilli())}
		if _, err := s.register(h); err != nil {
			return nil, err
		}
		b := m.newBus(h.member()) // its state has the host's nickname and reclaim delay
		if _, err := ipam.New(ipam.Config{Bus: b, Universe: c.universe, Bootstrap: ipam.Observer(), Store: new(ipam.MemStore)}); err != nil {
			return nil, err
		}
		if err := s.ring.merge(b.State()); err != nil {
			return nil, err
		}
	}
	s.groups, _ = s.groups.Merge(groups)
	return s, nil
}

// gossipTo sends the complete state to a real host.
func (s *sharedState) gossipTo(k *conn) {
	if k == nil {
		return
	}
	groups, _ := s.groups.MarshalBinary() // never fails
	for channel, messages := range map[string][][]byte{
		dns.Channel: s.names.State().Encode(), ipam.Channel: s.ring.State().Encode(), vswitch.MulticastChannel: {groups},
	} {
		for _, msg := range messages {
			k.send(wire.EncodeMessage(wire.TagGossip, channel, k.from.name, 0, msg))
		}
	}
}

// broadcast delivers a simulated host's broadcast to all real hosts. The host that is the daemon's
// parent in the broadcast tree forwards it.
func (s *sharedState) broadcast(from *host, channel string, messages ...[]byte) {
	for _, msg := range messages {
		msg = wire.EncodeMessage(wire.TagBroadcast, channel, from.name, 0, msg)
		for _, h := range s.cluster.neighbours {
			h.real.feed().send(msg)
		}
	}
}

// forget drops the DNS records of a host that has been replaced. Its ranges stay in the ring, because
// other peers reclaim them only after a day.
func (s *sharedState) forget(h *host) {
	s.members.remove(h)
	s.names.OnPeerGone(h.name)
}

func (h *host) dnsName(i int) string {
	return fmt.Sprintf("app%d-%s.%s", i, h.nickname(), dns.DefaultDomain)
}

// registerNames registers the host's containers, whose IDs are as long as Docker's.
func (h *host) registerNames(table *dns.Table, universe netip.Prefix) error {
	for i := range namesPerHost {
		addr := universe.Addr().As4()
		binary.BigEndian.PutUint32(addr[:], binary.BigEndian.Uint32(addr[:])+uint32(h.index*namesPerHost+i))
		id := fmt.Sprintf("%x", sha256.Sum256([]byte(h.dnsName(i))))
		if err := table.Register(h.dnsName(i), id, netip.AddrFrom4(addr)); err != nil {
			return err
		}
	}
	return nil
}

// register adds a host's DNS records to the replica, and writes its registry record. It returns the bus of
// the host's DNS table.
func (s *sharedState) register(h *host) (*bus, error) {
	b := s.members.newBus(h.member())
	table, err := dns.New(dns.Config{Bus: b})
	if err != nil {
		return nil, err
	}
	return b, errors.Join(h.registerNames(table, s.cluster.universe), s.names.merge(b.State()), s.writeRecord(h))
}

// announceWorkloads broadcasts a host's records and multicast groups. A restarted daemon restores
// all of its DNS records at once, whereas new containers start one by one.
func (s *sharedState) announceWorkloads(h *host, restarted bool) error {
	b, err := s.register(h)
	if err != nil {
		return err
	}
	if restarted {
		s.broadcast(h, dns.Channel, b.State().Encode()...)
	} else {
		for range namesPerHost {
			s.broadcast(h, dns.Channel, (<-b.broadcasts).Encode()...)
		}
	}
	s.broadcast(h, registryChannel, h.record)
	s.announceGroups(h, vswitch.Memberships{h.name: {Version: uint64(time.Now().UnixMilli())}})
	return nil
}

// announceDeparture withdraws a host's multicast announcement, as the first peer to miss the host does.
func (s *sharedState) announceDeparture(h *host) {
	if old, ok := s.groups[h.name]; ok {
		s.announceGroups(s.cluster.simulated()[0], vswitch.Memberships{h.name: {Version: old.Version + 1, All: true}})
	}
}

func (s *sharedState) announceGroups(from *host, news vswitch.Memberships) {
	s.groups, _ = s.groups.Merge(news)
	msg, _ := news.MarshalBinary() // never fails
	s.broadcast(from, vswitch.MulticastChannel, msg)
}

// startAllocator runs an allocator until ctx is done.
func (s *sharedState) startAllocator(ctx context.Context, b *bus, bootstrap ipam.Bootstrap) (*ipam.Allocator, error) {
	a, err := ipam.New(ipam.Config{Bus: b, Universe: s.cluster.universe, Bootstrap: bootstrap, NoSpares: true, Store: new(ipam.MemStore)})
	if err != nil {
		return nil, err
	}
	go a.Run(ctx) // fails only if it is called twice
	for err == nil && a.Status().Commits == 0 {
		err = backoff.Sleep(ctx, time.Millisecond)
	}
	return a, err
}

// requestRange lets a new host ask one of the original hosts for addresses, and passes on what the donor sends.
func (s *sharedState) requestRange(h *host) error {
	ctx, cancel := context.WithTimeout(s.cluster.ctx, grantTimeout)
	defer cancel()
	hosts := s.cluster.simulated()
	donor := hosts[max(0, slices.IndexFunc(hosts, func(h *host) bool { return h.index < s.cluster.peers }))]
	asking, giving := s.members.newBus(h.member()), s.members.newBus(donor.member())
	allocator, errAsking := s.startAllocator(ctx, asking, ipam.Observer())
	_, errGiving := s.startAllocator(ctx, giving, s.seeds)
	err := errors.Join(errAsking, errGiving)
	if err != nil {
		return err
	}
	err = errors.Join(giving.merge(asking.State()), giving.merge(s.ring.State()), asking.merge(s.ring.State()))
	<-giving.broadcasts // an allocator announces its seeds when it starts
	allocated := make(chan error, 1)
	go func() {
		_, err := allocator.Allocate(ctx, "container", netip.Prefix{})
		allocated <- err
	}()
	for err == nil {
		select {
		case request := <-asking.unicasts:
			err = giving.OnUnicast(h.name, request)
		case response := <-giving.unicasts:
			err = asking.OnUnicast(donor.name, response)
		case err := <-allocated:
			if len(giving.broadcasts) > 0 {
				s.broadcast(donor, ipam.Channel, (<-giving.broadcasts).Encode()...)
			}
			return errors.Join(err, s.ring.merge(giving.State()))
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return fmt.Errorf("request a range for %s: %w", h.nickname(), err)
}
