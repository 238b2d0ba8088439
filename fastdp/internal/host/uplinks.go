package host

import (
	"context"
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// bridgedUplinks tracks the ports of other bridges on which tunnel packets may arrive.
type bridgedUplinks struct {
	tasks *repair.Group   // by device name
	names map[string]bool // belongs to the running pass
}

// watchUplinks keeps the firewall informed of whether the host has a bridged uplink. It starts from a complete
// list, so that the firewall does not remove the rule of a previous run. Later it looks only at changed devices.
func (h *Host) watchUplinks(links wiring.Links) {
	h.uplinks.names = map[string]bool{}
	for name := range links.ByName {
		h.noteUplink(name, links)
	}

	known := func() []string { return slices.Collect(maps.Keys(h.uplinks.names)) }
	h.uplinks.tasks = h.reconciler.AddGroup("uplink", known, func(name string) repair.Task {
		return func(context.Context) ([]string, error) {
			links, err := h.reconciler.Select(name)
			if err == nil {
				h.noteUplink(name, links)
			}
			return nil, err
		}
	})
}

// noteUplink records whether a device is a bridged uplink. Veth and TAP devices do not count, because they lead
// to the workloads of Docker or of a hypervisor.
func (h *Host) noteUplink(name string, links wiring.Links) {
	l := links.ByName[name]
	onOtherBridge := links.OnBridge(name) && links.ByIndex[l.Master].Name != h.cfg.Bridge
	if onOtherBridge && l.Kind != "veth" && l.Kind != "tuntap" {
		h.uplinks.names[name] = true
	} else {
		delete(h.uplinks.names, name)
	}

	h.firewall.SetBridgedUplink(len(h.uplinks.names) > 0)
}
