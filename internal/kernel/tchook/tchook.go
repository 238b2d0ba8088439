// Package tchook is the only package that writes to the tc hooks of network devices. It also knows which programs of
// other agents are on a hook, and in which order they run.
//
// A hook runs its tcx programs first (Linux 6.6), and then the filters of the clsact or ingress qdisc. Any of them can
// accept a frame, which skips the rest. A [Keeper] therefore keeps a port's protection ahead of all other agents. The
// protection has two parts, the checks and then the seal, and both stay in the kernel when the process exits. On the
// port of a virtual machine, the MSS clamp follows them.
//
// The Keeper prefers clsact filters. They work on every kernel, classic BPF needs no privileges, and adding a filter is
// quick, whereas attaching a tcx program waits for an RCU grace period and meanwhile blocks all changes of network
// devices. It uses tcx where a filter cannot do the job:
//
//   - Another agent has a tcx program on the hook, or a filter with an earlier priority.
//   - The device has an ingress qdisc, which excludes the clsact qdisc and has no egress hook.
//   - The checks are so long that the kernel could not list them.
//   - The caller asks for it with a [Placement].
//
// Our tcx programs work only while the device with the name [Sentinel] exists. [Remove] turns the seals and clamps off by
// deleting that device, and so does release 0.9. A seal that ignored the sentinel would cut its workload off after
// "weaver downgrade" with that release.
package tchook

import (
	"errors"
	"fmt"
	"hash/fnv"

	"github.com/overweave/overweave/internal/kernel/prereq"
)

// A Port is a device that a [Keeper] protects.
type Port struct {
	Name      string
	Index     int
	Placement Placement
	// Counted includes the port in [Keeper.Drops].
	Counted bool
	// Isolated says that the checks include the isolation of named networks; see [Keeper.IsIsolated].
	Isolated bool
	// Origin optionally describes everything from which the caller has compiled the programs; see [Keeper.HasChecks].
	Origin string
}

// A Placement selects between clsact filters and tcx programs. A tcx program stays one if the Placement changes to
// Anywhere.
type Placement uint8

const (
	// Anywhere uses tcx only where a filter cannot do the job.
	Anywhere Placement = iota
	// PreferTCX uses filters only if tcx is unavailable. Another program, such as the CNI plugin "bandwidth", can
	// then add an ingress qdisc later, and the checks run before the shortcut's program. Existing
	// filters become tcx programs too. The port drops all frames for a moment while its seal moves.
	PreferTCX
	// OnlyTCX never uses filters.
	OnlyTCX
)

// ErrPreceded means that a program is installed, but that another agent's program runs first.
var ErrPreceded = errors.New("a tc filter or tcx program of another agent runs first, and may accept a frame")

// IsGap reports whether an error of a [Keeper] is one that a retry cannot fix, and that [Keeper.Gaps] lists. Such an
// error matches [ErrPreceded], or [errors.ErrUnsupported] if the program could not be installed.
func IsGap(err error) bool {
	return errors.Is(err, ErrPreceded) || errors.Is(err, errors.ErrUnsupported)
}

// unsupported is the reason why a device cannot have a program.
type unsupported string

func (u unsupported) Error() string { return string(u) }
func (unsupported) Is(target error) bool {
	return target == errors.ErrUnsupported
}

// lacks returns the error for a kernel that does not meet a requirement.
func lacks(r prereq.Requirement) error { return unsupported(r.Missing().Error()) }

// Sentinel returns the name of the veth device that keeps the tcx programs of a bridge working. A Keeper creates the
// device with its first tcx program. The device stays down.
func Sentinel(bridge string) string { return "vethwe-s" + shortHash(bridge) }

func shortHash(text string) string {
	hash := fnv.New32a()
	hash.Write([]byte(text))
	return fmt.Sprintf("%06x", hash.Sum32()&0xffffff)
}
