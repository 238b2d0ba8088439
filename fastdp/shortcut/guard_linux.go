package shortcut

import (
	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// The program on a container's port runs before the port's tc filters and before nftables, so the frames
// that it redirects would skip the address guard and the spoof guard. There are three cases for a guarded port:
//
//   - The guard is a tc filter. The port gets its own program, which starts with a copy of the filter.
//   - The guard is a tcx program. It runs first anyway.
//   - The guard exists only in nftables. The port does not send through the shortcut.

// readGuard returns the tc filter of a port that checks source addresses, or nil.
func readGuard(c *netlink.Conn, index int) ([]bpf.RawInstruction, error) {
	filters, err := tchook.Filters(c, tchook.Ingress(index))
	for _, f := range filters {
		if program := f.Classic(); f.Role == tchook.Checks && tcchecks.ChecksSources(program) {
			return program, nil
		}
	}
	return nil, err
}

// guardedInTC reports whether the frames that a port sends pass its checks even on the shortcut.
func (p netDevice) guardedInTC() bool { return p.guard != nil || p.checkedFirst }

// maySend reports whether a port may have the program that redirects its frames.
func (d devices) maySend(index int) bool {
	p := d.ports[index]
	return d.isContainer(index) && (p.guardedInTC() || !d.guarded[p.name])
}

// readGuarded returns the ports that nftables guards. That costs a request whose size grows with the number
// of ports, so it returns known unless that is nil and some container needs the answer.
func readGuarded(bridge string, ports map[int]netDevice, known map[string]bool) (map[string]bool, error) {
	for _, p := range ports {
		if known == nil && p.container && !p.guardedInTC() {
			return ruleset.GuardedPorts(bridge)
		}
	}
	return known, nil
}
