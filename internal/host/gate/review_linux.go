package gate

import (
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/nftacl"
)

// Review applies the verdicts of judge to the open connections, and returns the number of connections that it has ended.
// It reads the whole conntrack table, and does not need SourceConfig.Lock.
func (s *Source) Review(judge func(Flow) Fate) (ended int, err error) {
	changes, err := conntrack.Review(0, conntrack.Request{Ended: s.layout.Ended, Judge: func(e *conntrack.Entry) conntrack.Action {
		switch fate := judge(Flow{nftacl.ConnectionOf(e), e.Replied}); {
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

// adoptEnded returns the task that takes over the connections which the previous run has ended. Release 0.6 only
// marked them, and another program could overwrite those marks at any time.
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
	if !due {
		return nil, nil
	}
	if _, err := s.Review(s.cfg.Judge); err != nil {
		return nil, err
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	s.reviewed = lapses
	if s.lapses != lapses {
		s.keeper.loop.Poke()
	}
	return nil, errors.Join(s.rules.Apply(), s.passage.Apply())
}
