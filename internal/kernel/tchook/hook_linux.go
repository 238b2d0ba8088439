package tchook

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A Hook is the ingress or the egress hook of a device.
type Hook struct {
	index  int
	egress bool
}

// Ingress returns the hook for the frames that a device receives. On a bridge port, these are the frames that the
// workload sends.
func Ingress(index int) Hook { return Hook{index, false} }

// Egress returns the hook for the frames that a device sends.
func Egress(index int) Hook { return Hook{index, true} }

func bothHooks(index int) [2]Hook { return [2]Hook{Ingress(index), Egress(index)} }

// A Role says what a filter or a tcx program is for.
type Role uint8

// The roles. Checks run before the Seal, because the seal overwrites the Ethernet header.
const (
	Foreign  Role = iota // it belongs to another agent
	Checks               // see [Keeper.SetChecks]
	Seal                 // see [Keeper.SetSeal]
	Clamp                // see [Keeper.SetClamp]
	Tunnel               // see [SetTunnelFilters]
	Shortcut             // see [Attach]
)

// keptRoles are the roles that a Keeper maintains, in the order in which their programs run.
var keptRoles = []Role{Checks, Seal, Clamp}

// State lists what a hook runs, in order.
type State struct {
	Programs []Program
	Filters  []Filter
}

// Inspect returns the state of a hook.
func Inspect(c *netlink.Conn, h Hook) (State, error) {
	filters, err := Filters(c, h)
	if err != nil {
		return State{}, err
	}
	programs, err := Programs(h)
	return State{programs, filters}, err
}

// HasProgram reports whether the hook has a tcx program with a role.
func (s State) HasProgram(role Role) bool {
	return slices.ContainsFunc(s.Programs, func(p Program) bool { return p.Role == role })
}

// HasFilter reports whether the hook has a filter with a role.
func (s State) HasFilter(role Role) bool {
	return slices.ContainsFunc(s.Filters, func(f Filter) bool { return f.Role == role })
}

// Sealed returns those of the ports that have a seal on either hook. It ignores the seals with the Placement OnlyTCX.
func Sealed(ports []string) map[string]bool {
	return findSeals(ports, func(p Program) bool {
		return p.Role == Seal && !strings.HasPrefix(p.name, namePrefixes[Seal]+onlyTCXMark)
	})
}

// AnySealed reports whether any of the ports has a seal, whatever its Placement.
func AnySealed(ports []string) bool {
	return len(findSeals(ports, func(p Program) bool { return p.Role == Seal })) > 0
}

// findSeals returns the ports that have a seal as a filter, or a tcx program that counts.
func findSeals(ports []string, counts func(Program) bool) map[string]bool {
	c, err := dial()
	if err != nil {
		return nil
	}
	defer c.Close()
	sealed := map[string]bool{}
	for _, port := range ports {
		for _, h := range bothHooks(indexOf(c, port)) {
			s, _ := Inspect(c, h) // a port that has disappeared has no seal
			if s.HasFilter(Seal) || slices.ContainsFunc(s.Programs, counts) {
				sealed[port] = true
			}
		}
	}
	return sealed
}

func dial() (*netlink.Conn, error) {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	return c, nil
}

// indexOf returns the index of a device, or 0. An ioctl is much cheaper than a netlink request.
func indexOf(c *netlink.Conn, name string) (index int) {
	raw, errSocket := c.SyscallConn()
	request, errName := unix.NewIfreq(name)
	if errSocket != nil || errName != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // the socket is open
		if unix.IoctlIfreq(int(fd), unix.SIOCGIFINDEX, request) == nil {
			index = int(request.Uint32())
		}
	})
	return index
}
