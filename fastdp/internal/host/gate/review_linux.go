package gate

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// Review applies the verdicts of judge to the open connections, and returns the number of connections that it has ended.
// It reads the whole conntrack table, and does not need SourceConfig.Lock.
func (s *Source) Review(judge func(Flow) Fate) (ended int, err error) {
	var exempt map[netip.Addr]bool
	if s.cfg.Kind == Policies { // they never deny the host's own connections
		exempt, err = conntrack.HostAddrs(0)
		if err != nil {
			return 0, err
		}
	}
	changes, err := conntrack.Review(0, conntrack.Request{Ended: s.layout.Ended, Judge: func(e *conntrack.Entry) conntrack.Action {
		flow := Flow{nftacl.ConnectionOf(e), e.Replied}
		if exempt[flow.Source] {
			return conntrack.Keep
		}
		switch fate := judge(flow); {
		case fate == End:
			return conntrack.End
		case fate == Resume && e.TCPState != 0:
			return conntrack.Loosen
		}
		return conntrack.Keep
	}})
	if err != nil {
		return 0, fmt.Errorf("review the open connections of workloads: %w", err)
	}
	return changes.Ended, nil
}

// adoptEnded returns the task that reads which connections the previous run has ended, so that their list can be
// restored after a flush. The judge could not find them all again, because it does not know the rules that were
// withdrawn, and another program may overwrite their conntrack marks.
func (s *Source) adoptEnded() func(context.Context) ([]string, error) {
	done := len(s.cfg.Ports) == 0
	return func(context.Context) ([]string, error) {
		s.lock.Lock()
		due := !done && s.loaded && s.rules.Err() == nil
		s.lock.Unlock()
		if !due {
			return nil, nil
		}
		_, err := s.Review(func(Flow) Fate { return Keep })
		done = err == nil
		return nil, err
	}
}

// reviewLapse is the task that reopens the restricted ports after the rules were missing. No packet has passed those ports
// meanwhile, but conntrack has recorded the attempts if another table kept it running. A workload could answer such an
// attempt, and the rules would accept its packet as a reply.
func (s *Source) reviewLapse(context.Context) ([]string, error) {
	s.lock.Lock()
	lapses, due := s.lapses, s.lapses != s.reviewed && s.loaded && s.rules.Err() == nil
	s.lock.Unlock()
	if !due || !s.othersJudge() {
		return nil, nil
	}
	ended, err := s.Review(s.cfg.Judge)
	if err != nil {
		return nil, err
	}
	if s.cfg.Restored != nil {
		defer s.cfg.Restored(ended)
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	s.reviewed = lapses
	if s.lapses != lapses {
		s.keeper.loop.Poke()
	}
	return nil, errors.Join(s.rules.Change(s.enableLabellers), s.passage.Apply())
}

// othersJudge restores the rules of the other sources that share a port with this source, and reports whether they
// all have their rules. A port has only one seal, so either source would otherwise open it for both.
func (s *Source) othersJudge() bool {
	defer s.keeper.lockAll()()
	for _, other := range s.keeper.sources {
		if other == s || !s.sharesPortWith(other) {
			continue
		}
		if !other.loaded || other.rules.Change(func(*nft.Batch) {}) != nil {
			return false
		}
	}
	return true
}

func (s *Source) sharesPortWith(other *Source) bool {
	for _, p := range s.keeper.ports {
		if p.Lists[s.cfg.Kind].listed() && p.Lists[other.cfg.Kind] != (Restriction{}) {
			return true
		}
	}
	return false
}
