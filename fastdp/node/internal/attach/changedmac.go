package attach

import (
	"net"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/device"
)

// refusedMAC returns the current MAC address of a container, and the address that the spoof guard demands.
// The result refused reports whether they differ, in which case the guard drops all of the container's frames.
func (m *Manager) refusedMAC(att workload.Record) (current, pinned net.HardwareAddr, refused bool) {
	public := m.cfg.Host.Public()
	if public == nil || att.TAP { // the host cannot read a guest's address
		return nil, nil, false
	}

	pinned = (*host.Host)(public).Gate().PinnedMAC(att.Port)
	if pinned == nil {
		return nil, nil, false
	}

	current, err := device.PeerMAC(att.Port)
	if err != nil || slices.Equal(current, pinned) {
		return nil, nil, false
	}

	// KubeVirt hands the pinned address to a virtual machine, and turns the interface into a bridge port.
	return current, pinned, !device.PeerIsBridged(att.Port)
}

// noteChangedMAC remembers whether a container has changed its MAC address. The kernel does not tell the host
// about that, so the sweeps have to look.
func (m *Manager) noteChangedMAC(id string, att workload.Record) {
	if _, _, refused := m.refusedMAC(att); refused {
		m.changedMACs.Store(id, true)
	} else {
		m.changedMACs.Delete(id)
	}
}

// ChangedMACs returns a problem for each container that is cut off because it has changed its MAC address.
// describe returns the name by which an operator knows a workload.
func (m *Manager) ChangedMACs(records []workload.Record, describe func(id string) string) (list []problem.Problem) {
	for _, att := range records {
		if _, noted := m.changedMACs.Load(att.ID); !noted {
			continue
		}

		// The container may have restored its address since the last sweep.
		if current, pinned, refused := m.refusedMAC(att); refused {
			list = append(list, problem.MACChanged.New(att.ID,
				"%s is cut off: it has changed the MAC address of %s to %s, and the spoof guard accepts only %s",
				describe(att.ID), att.Interface, current, pinned))
		}
	}
	return list
}
