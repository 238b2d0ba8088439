package attach

import (
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/compose/diagnose"
)

// This file reports the traces of a state file that is older than the running workloads.

// lostRules returns the sorted IDs of the running or kept workloads whose access rules are lost.
func (m *Manager) lostRules(attachments []store.Attachment) []string {
	ids := m.cfg.Rules.Lost()
	for _, att := range attachments {
		if att.RulesLost {
			ids = append(ids, att.ID)
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

// Incomplete says why the records do not describe all workloads, or returns "".
func (m *Manager) Incomplete() string {
	if ids := m.lostRules(m.List()); len(ids) > 0 {
		return "it has lost the access rules of " + ids[0]
	}

	for _, port := range m.cfg.Strays.Ports {
		_, recorded := m.OfPort(port)
		if !recorded && m.machine.Present(store.Attachment{Port: port, TAP: true}) {
			return "it has no record of the guest at " + port
		}
	}
	return ""
}

// Problems returns the workloads whose access rules are lost, and the adopted containers that share an
// address with another workload of this host.
func (m *Manager) Problems(attachments []store.Attachment) (list []problem.Problem) {
	for _, id := range m.lostRules(attachments) {
		list = append(list, problem.RulesLost.New(id, "%s is cut off, because its port was restricted and the record of its access rules is lost", id))
	}

	for _, att := range attachments {
		if att.Adopted {
			list = append(list, m.sharedAddresses(att)...)
		}
	}
	return list
}

func (m *Manager) sharedAddresses(adopted store.Attachment) (list []problem.Problem) {
	for _, p := range adopted.Addresses {
		for _, other := range m.WithAddress(p.Addr()) {
			// A pair of adopted containers is reported only once.
			if other.ID == adopted.ID || (other.Adopted && other.ID < adopted.ID) {
				continue
			}

			needed := other.Keep || m.machine.Present(other)
			if needed && m.machine.Present(adopted) {
				list = append(list, diagnose.Conflict(problem.AddressConflict, p.Addr().String(), adopted.ID, other.ID))
			}
		}
	}
	return list
}
