package vswitch

import (
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// SwitchStatus is a snapshot of a switch.
type SwitchStatus struct {
	Problem    string              `json:"problem,omitempty"` // the error of [Switch.Problem], if any
	Port       string              `json:"port,omitempty"`
	PortErrors uint64              `json:"port_errors"`         // batches that could not be written to the port
	PortQueue  overlay.QueueStatus `json:"port_queue,omitzero"` // for the frames that were read from the port
	Overlays   []string            `json:"overlays"`
	MACs       []MACEntry          `json:"macs"`
	Groups     []GroupEntry        `json:"groups,omitempty"`           // groups with members
	AllGroups  []peer.Name         `json:"all_groups,omitempty"`       // peers that get the frames of all groups
	Drops      map[string]uint64   `json:"drops,omitempty"`            // dropped frames, by reason
	Sessions   []SessionStatus     `json:"sessions,omitempty"`         // see [Switch.Sessions]
	Paths      []PathStatus        `json:"paths,omitempty" metric:"-"` // for each other peer, sorted by name

	// Oversized is the latest packet of the past hour that was too long for the port, or zero.
	Oversized OversizedPacket `json:"oversized,omitzero" metric:"-"`
}

// Problem returns an error if the switch is not set up to forward local frames: Run was not called, Run
// has failed, or no mesh provides routes.
func (s *Switch) Problem() error {
	if err := s.run.Check(); err != nil {
		return fmt.Errorf("overlay: switch: %w", err)
	}
	if err := s.failure.Load(); err != nil {
		return *err
	}
	if s.forwarder.Routes() == (table.NoRoutes{}) {
		return errors.New("overlay: switch: no routes; give the switch to a router, as dataplane.Attach does")
	}
	return nil
}

// Status returns a snapshot of the switch.
func (s *Switch) Status() SwitchStatus {
	st := SwitchStatus{Overlays: slices.Clone(s.names), MACs: s.forwarder.MACs(), PortErrors: s.portErr.Load(), Drops: map[string]uint64{}}
	st.Sessions, st.Oversized = s.Sessions(), s.limit.status()
	for _, name := range s.forwarder.tables.Load().Peers() {
		st.Paths = append(st.Paths, s.forwarder.Path(name))
	}
	if s.port != nil {
		st.Port = s.port.Name()
	}
	if p, ok := s.port.(overlay.FairPort); ok {
		st.PortQueue = p.QueueStatus()
	}
	if err := s.Problem(); err != nil {
		st.Problem = err.Error()
	}
	if s.announce != nil {
		st.Groups, st.AllGroups = s.forwarder.Groups(), s.forwarder.WantAll()
	}
	for r := range s.drops {
		if n := s.drops[r].Load(); n > 0 {
			st.Drops[DropReason(r).String()] = n
		}
	}
	return st
}
