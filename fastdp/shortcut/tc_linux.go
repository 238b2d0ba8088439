package shortcut

import (
	"errors"
	"slices"

	"github.com/mdlayher/netlink"

	"github.com/overweave/overweave/internal/kernel/tchook"
)

// hasFilter reports whether a hook may have a tc filter whose role is not among the harmless roles.
func hasFilter(c *netlink.Conn, h tchook.Hook, harmless ...tchook.Role) bool {
	filters, err := tchook.Filters(c, h)
	return err != nil || slices.ContainsFunc(filters, func(f tchook.Filter) bool { return !slices.Contains(harmless, f.Role) })
}

// readPrograms updates the fields of a bridge's port that describe its tcx programs.
func (e *engine) readPrograms(d *netDevice) {
	if !d.forwards {
		return
	}
	foreignIn, checks := e.programsOn(tchook.Ingress(d.index))
	foreignOut, _ := e.programsOn(tchook.Egress(d.index))
	d.hooked, d.checkedFirst = foreignIn || foreignOut, checks
}

// programsOn reports whether a hook has a seal or another agent's tcx program, which redirected frames must not
// bypass. It also reports whether the hook has the checks of package hostnet.
func (e *engine) programsOn(h tchook.Hook) (foreign, checks bool) {
	own := 0
	if e.attached[h].link != nil {
		own = 1
	}
	programs, _ := tchook.Programs(h) // attach reports errors
	all := len(programs)
	others := slices.DeleteFunc(programs, func(p tchook.Program) bool { return p.Role == tchook.Checks })
	return len(others) > own, len(others) < all
}

// checkUplinkPrograms returns an error if decapsulated packets could bypass another agent's program. Sent
// packets pass the uplink's egress programs, filters and queueing discipline in any case.
func (e *engine) checkUplinkPrograms(index int) error {
	if foreign, _ := e.programsOn(tchook.Ingress(index)); foreign {
		return errors.New("the network interface has another tcx ingress program")
	}
	return nil
}
