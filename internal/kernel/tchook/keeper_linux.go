package tchook

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
)

// A Keeper maintains the checks and the seals of one bridge's ports. It remembers what the kernel has, so a call makes
// no request unless its arguments are new or Watch has seen a change. It is safe for concurrent use.
type Keeper struct {
	bridge string

	mu       sync.Mutex
	applied  map[slot]*attempt
	dropMaps []ebpf.MapID // the maps in which our tcx programs count
}

// A slot holds the programs for one role on both hooks of a device.
type slot struct {
	index int
	role  Role
}

// A request identifies the arguments of SetChecks, SetSeal or SetClamp.
type request struct {
	port    Port
	digests [2][sha256.Size]byte
}

func (r request) empty() bool { return r.digests == [2][sha256.Size]byte{} }

// An attempt is the last attempt to fill a slot.
type attempt struct {
	request
	current  bool                // the attempt has finished, and Watch has seen no change since
	gap      error               // see IsGap
	isolated bool                // see IsIsolated
	programs [2][]ebpf.ProgramID // the tcx programs that the attempt has seen on each hook
}

// NewKeeper returns a Keeper without touching the kernel.
func NewKeeper(bridge string) *Keeper {
	return &Keeper{bridge: bridge, applied: map[slot]*attempt{}}
}

// SetChecks gives a port the classic BPF programs that run first on its hooks. A nil program is removed. The programs must
// return TC_ACT_SHOT, TC_ACT_STOLEN or TC_ACT_UNSPEC. SetChecks reports whether it had to undo a change by another agent.
//
// It is no error if the device has disappeared. See [IsGap] for the errors that are not worth a retry.
func (k *Keeper) SetChecks(p Port, ingress, egress []bpf.Instruction) (repaired bool, err error) {
	in, errIn := checksCode(ingress)
	out, errOut := checksCode(egress)
	if err := errors.Join(errIn, errOut); err != nil {
		return false, fmt.Errorf("port %s: %w", p.Name, err)
	}
	return k.set(p, [2]code{in, out})
}

// HasChecks reports whether the last call of SetChecks for a device has succeeded with an equal Port, and no change
// has been seen since. If the Port has an Origin, the caller then need not compile the programs again.
func (k *Keeper) HasChecks(p Port) bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	last := k.applied[slot{p.Index, Checks}]
	return last != nil && last.port == p && last.current && last.gap == nil
}

// IsIsolated reports whether the last call of SetChecks for a device has succeeded with [Port.Isolated].
func (k *Keeper) IsIsolated(index int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	last := k.applied[slot{index, Checks}]
	return last != nil && last.isolated
}

// Unisolated returns the names of the devices for which SetChecks was called, and IsIsolated is false.
func (k *Keeper) Unisolated() (names []string) {
	k.mu.Lock()
	defer k.mu.Unlock()

	for key, a := range k.applied {
		if key.role == Checks && !a.isolated {
			names = append(names, a.port.Name)
		}
	}
	return names
}

// SetSeal is like SetChecks for the eBPF programs that run after the checks.
func (k *Keeper) SetSeal(p Port, ingress, egress asm.Instructions) (repaired bool, err error) {
	in, errIn := ebpfCode(Seal, ingress)
	out, errOut := ebpfCode(Seal, egress)
	if err := errors.Join(errIn, errOut); err != nil {
		return false, fmt.Errorf("port %s: %w", p.Name, err)
	}
	return k.set(p, [2]code{in, out})
}

// SetClamp is like SetChecks for the eBPF program that clamps the TCP MSS on both hooks. The clamp
// protects nothing, so Has and Gaps ignore it.
func (k *Keeper) SetClamp(p Port, program asm.Instructions) (repaired bool, err error) {
	both, err := ebpfCode(Clamp, program)
	if err != nil {
		return false, fmt.Errorf("port %s: %w", p.Name, err)
	}
	return k.set(p, [2]code{both, both})
}

// Clear removes the checks, the seal and the clamp from a device.
func (k *Keeper) Clear(name string, index int) error {
	var errs []error
	for _, role := range keptRoles {
		_, err := k.set(Port{Name: name, Index: index}, [2]code{{role: role}, {role: role}})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (k *Keeper) set(p Port, codes [2]code) (repaired bool, err error) {
	key := slot{p.Index, codes[0].role}
	now := &attempt{request: request{p, [2][sha256.Size]byte{codes[0].digest, codes[1].digest}}}
	k.mu.Lock()
	defer k.mu.Unlock()
	last := k.applied[key]
	same := last != nil && last.request == now.request
	if same && last.current {
		return false, last.gap
	}
	changed, err := k.apply(now, codes)
	if errors.Is(err, unix.ENODEV) { // the workload has just exited
		delete(k.applied, key)
		return false, nil
	}
	if err != nil {
		err = fmt.Errorf("port %s: %w", p.Name, err)
	}
	if IsGap(err) {
		now.gap = err
	}
	now.current = err == nil || IsGap(err)
	now.isolated = err == nil && p.Isolated
	k.applied[key] = now
	if seal := k.applied[slot{p.Index, Seal}]; seal != nil && key.role == Checks && changed {
		seal.current = false // the seal's position depends on the checks
	}
	return changed && same, err
}

// apply changes both hooks, even if the first hook has a gap. Of two gaps, it returns the worse.
func (k *Keeper) apply(a *attempt, codes [2]code) (changed bool, err error) {
	c, err := dial()
	if err != nil {
		return false, err
	}
	defer c.Close()
	var gap error
	for i, h := range bothHooks(a.port.Index) {
		p := placer{conn: c, bridge: k.bridge, hook: h, code: codes[i], placement: a.port.Placement}
		if a.port.Counted && !h.egress {
			p.counter = k
		}
		err := p.place()
		changed = changed || p.changed
		if err != nil && !IsGap(err) {
			return changed, err
		}
		if gap == nil || errors.Is(err, errors.ErrUnsupported) {
			gap = err
		}
		for _, program := range p.Programs {
			a.programs[i] = append(a.programs[i], program.id)
		}
		// The list may be outdated. No program has the ID 0, so the next poll has the hook read again.
		if p.changed && (p.usedTCX || len(p.Programs) > 0) {
			a.programs[i] = []ebpf.ProgramID{0}
		}
	}
	return changed, gap
}

// Has reports whether the last calls of SetChecks and SetSeal have asked for any program on a device.
func (k *Keeper) Has(index int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc([]Role{Checks, Seal}, func(role Role) bool {
		a := k.applied[slot{index, role}]
		return a != nil && !a.empty()
	})
}

// Gaps says which ports lack a program or run it too late, and why. It returns nil if there is no such port.
func (k *Keeper) Gaps() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	gaps := map[int]error{} // by index
	for key, a := range k.applied {
		if a.gap != nil && key.role != Clamp && (gaps[key.index] == nil || key.role == Seal) {
			gaps[key.index] = a.gap
		}
	}
	if len(gaps) == 0 {
		return nil
	}
	first := gaps[slices.Min(slices.Collect(maps.Keys(gaps)))]
	if len(gaps) == 1 {
		return first
	}
	return fmt.Errorf("%w (and %d more)", first, len(gaps)-1)
}

// Remove removes the checks from a bridge and its ports, and deletes the sentinel. A seal that is a filter stays, so that
// its port stays cut off.
func Remove(bridge string) error {
	k := NewKeeper(bridge)
	links, err := device.Links()
	errs := []error{err}
	master := slices.IndexFunc(links, func(l device.Link) bool { return l.Name == bridge })
	for _, l := range links {
		owner, _ := l.Made()
		if owner == bridge || master >= 0 && (l.Name == bridge || l.Master == links[master].Index) {
			_, err := k.SetChecks(Port{Name: l.Name, Index: l.Index}, nil, nil)
			errs = append(errs, err)
		}
	}
	return errors.Join(errors.Join(errs...), device.RemovePair(Sentinel(bridge)))
}
