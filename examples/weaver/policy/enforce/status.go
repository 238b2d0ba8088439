package enforce

import (
	"maps"
	"slices"
)

// Status describes the state of an [Enforcer].
type Status struct {
	Synced   bool // current or saved objects are known, and the kernel accepted their rules
	Isolated int  // addresses of pods on this host that policies isolate in some direction
	Errors   int  // failed operations
	Repairs  int  // how often rules had to be restored
	// Faults describes failures that keep policies from being enforced.
	Faults []string
	// Problems describe policies that are not enforced as written, whose pods are isolated, and faults that leave the policies in effect.
	Problems []string
	// Rejected is the number of policies that are not enforced as written.
	Rejected int `json:",omitempty"`
	// Blocked counts denied connections.
	Blocked map[Blocked]uint64
	// Unreported counts denied packets that [Enforcer.Watch] has missed, because they exceeded the
	// rate limit of the kernel's log or were not read in time. It is a lower bound, because an
	// overflow of the log's socket counts as one packet.
	Unreported uint64 `json:",omitempty"`
}

// Status returns a snapshot of the enforcer's state.
func (e *Enforcer) Status() Status {
	unprotected := ""
	if e.cfg.Unprotected != nil {
		unprotected = e.cfg.Unprotected() // which may call the Enforcer
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	accepted := e.faults[spoofGuard] == nil && e.faults[packetFilter] == nil
	s := Status{Synced: e.ready && accepted, Repairs: e.repairs, Errors: e.errors, Blocked: maps.Clone(e.denials.counts)}
	s.Unreported = e.denials.missed + e.cfg.Filter.Unlogged()
	s.Isolated = e.selected()
	for what, err := range e.faults {
		if what == deniedLog || what == storedObjects {
			s.Problems = append(s.Problems, err.Error())
		} else {
			s.Faults = append(s.Faults, err.Error())
		}
	}
	if err := e.run.Check(); err != nil {
		s.Faults = append(s.Faults, "network policies are not enforced: "+err.Error())
	}
	if e.noGuard != nil && len(e.isolated) > 0 { // includes the pods that Deny rules name as their peers
		s.Faults = append(s.Faults, "pods can evade network policies by forging addresses: "+e.noGuard.Error())
	}
	if unprotected != "" {
		s.Faults = append(s.Faults, unprotected)
	}
	for name, list := range e.problems {
		s.Rejected += min(1, len(list))
		for _, text := range list {
			s.Problems = append(s.Problems, "policy "+name.String()+": "+text)
		}
	}
	slices.Sort(s.Faults)
	slices.Sort(s.Problems)
	return s
}
