package attach

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Problems returns the problems of the given workloads, and of the guests that have left.
func (m *Manager) Problems(records []workload.Record) (list []problem.Problem) {
	for _, id := range m.lostRules(records) {
		list = append(list, problem.RulesLost.New(id, "%s is cut off, because its port was restricted and the record of its access rules is lost", id))
	}

	for _, att := range records {
		if att.Adopted {
			list = append(list, m.sharedAddresses(att)...)
		}
	}

	for _, att := range records {
		err := m.checkNetwork(att)
		if err != nil && !att.IsHost() && (att.Keep || m.machine.Present(att)) {
			list = append(list, problem.NetworkLost.New(att.ID, "%s is cut off from network %s (%s): %v", att.ID, att.Network, att.NetworkID, err))
		}
	}

	return append(list, m.closedDevices()...)
}

// closedDevices reports the hypervisors that have outlasted a move. During a normal migration, the
// hypervisor exits within seconds.
func (m *Manager) closedDevices() (list []problem.Problem) {
	for _, att := range lookup(m.Table, m.byPhase, workload.Closed) {
		if time.Since(m.since(att.ID)) < exitTime {
			continue
		}

		p := problem.WorkloadStranded.New(att.ID, "a hypervisor still holds the device %s, which is closed because %s has left this host", att.Port, att.ID)
		p.Remedy = "stop that hypervisor"
		if m.Directory.Get(att.ID).Live() {
			p.Remedy += "; if it runs the right copy, attach " + att.ID + " here with " + string(nodeext.TermForce)
		}
		list = append(list, p)
	}
	return list
}

// lostRules returns the sorted IDs of the running or kept workloads whose access rules are lost. That
// happens if the state file is older than the workloads.
func (m *Manager) lostRules(records []workload.Record) []string {
	ids := m.cfg.Rules.Lost()
	for _, att := range records {
		if att.RulesLost {
			ids = append(ids, att.ID)
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

// sharedAddresses reports the addresses that an adopted container shares with another workload of this host.
func (m *Manager) sharedAddresses(adopted workload.Record) (list []problem.Problem) {
	for _, p := range adopted.Addresses {
		for _, other := range m.WithAddress(p.Addr()) {
			// A pair of adopted containers is reported only once.
			if other.ID == adopted.ID || (other.Adopted && other.ID < adopted.ID) {
				continue
			}

			needed := other.Keep || m.machine.Present(other)
			if needed && m.machine.Present(adopted) {
				list = append(list, problem.AddressConflict.NewConflict(p.Addr().String(), adopted.ID, other.ID))
			}
		}
	}
	return list
}

// Incomplete says why the records do not describe all workloads, or returns "".
func (m *Manager) Incomplete() string {
	if ids := m.lostRules(m.List()); len(ids) > 0 {
		return "it has lost the access rules of " + ids[0]
	}

	for _, port := range m.cfg.Strays.Ports {
		if _, recorded := m.OfPort(port); !recorded && m.machine.IsGuest(port) {
			return "it has no record of the guest at " + port
		}
	}
	return ""
}

// Ports is the sorted list of the workloads' ports that exist, as [hostnet.Attacher] returns it.
type Ports []string

// Has reports whether a port exists.
func (p Ports) Has(port string) bool {
	_, found := slices.BinarySearch(p, port)
	return found
}

// Missing returns the IDs of the workloads whose container is still running but has lost its interface.
func (m *Manager) Missing(list []workload.Record, ports Ports) (ids []string) {
	for _, att := range list {
		if ports.Has(att.Port) || att.Health == nodeext.Exited || m.machine.Gone(att.Ref()) || m.Working(att.ID) {
			continue
		}

		// Without cookies, a successor may have both the path and the identity of the namespace.
		successor := func(other workload.Record) bool {
			return other.Interface == att.Interface && ports.Has(other.Port)
		}
		if att.Namespace.Unique() || !slices.ContainsFunc(m.withIdentity(att.Namespace), successor) {
			ids = append(ids, att.ID)
		}
	}
	return ids
}
