package tchook

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/mdlayher/netlink"
)

// A placer puts the program for one role on one hook. Where it moves the program, it adds the new copy before it removes
// the old copy, so that the port is never unprotected.
type placer struct {
	conn      *netlink.Conn
	bridge    string
	hook      Hook
	code      code
	placement Placement
	counter   *Keeper // has the maps for counting drops; nil if the program does not count

	State        // before any change
	changed bool // the placer has changed the hook
	usedTCX bool // the placer has tried to attach a tcx program
}

// place installs the code, or removes the role's program if the code is empty.
func (p *placer) place() (err error) {
	p.State, err = Inspect(p.conn, p.hook)
	if err != nil {
		return err
	}
	if p.code.empty() {
		return errors.Join(p.removeFilter(), p.removePrograms(Program{}))
	}
	if p.placement == OnlyTCX {
		return p.onlyProgram()
	}
	first, second := p.asFilter, p.asProgram
	if p.prefersTCX() {
		first, second = second, first
	}
	err = first()
	if !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	errSecond := second()
	if errors.Is(errSecond, errors.ErrUnsupported) {
		return fmt.Errorf("%w; %w", err, errSecond)
	}
	return errSecond
}

func (p *placer) prefersTCX() bool {
	role := p.code.role
	switch {
	case p.placement == PreferTCX, p.filterPreceded():
		return true
	case role == Checks && p.HasProgram(Seal):
		return true // a filter would see the sealed header
	case role == Seal && p.HasFilter(Seal):
		return false // a seal that runs twice drops every frame, so moving it cuts the port off for a moment
	}
	return p.HasProgram(role)
}

// filterPreceded reports whether something of another agent runs before our filter, or would do so.
func (p *placer) filterPreceded() bool {
	return p.HasProgram(Foreign) || slices.ContainsFunc(p.Filters, func(f Filter) bool {
		return f.Role == Foreign && f.priority <= p.code.priority()
	})
}

// onlyProgram installs the code as a tcx program. If that is impossible, no outdated filter may stay behind.
func (p *placer) onlyProgram() error {
	err := p.asProgram()
	if errors.Is(err, errors.ErrUnsupported) {
		if err := p.removeFilter(); err != nil {
			return err
		}
	}
	return err
}

// asFilter installs the code as a filter.
func (p *placer) asFilter() error {
	priority := p.code.priority()
	if !slices.ContainsFunc(p.Filters, p.code.runsIn) {
		taken := slices.ContainsFunc(p.Filters, func(f Filter) bool { return f.Role == Foreign && f.priority == priority })
		if taken && !p.HasFilter(p.code.role) {
			return unsupported(fmt.Sprint("another tc filter has priority ", priority))
		}
		if err := p.code.writeFilter(p.conn, p.hook); err != nil {
			return err
		}
		p.changed = true
	}
	if err := p.removePrograms(Program{}); err != nil {
		return err
	}
	if p.filterPreceded() {
		return ErrPreceded
	}
	return nil
}

// asProgram installs the code as a tcx program.
func (p *placer) asProgram() error {
	if err := checkTCX(p.hook); err != nil {
		return err
	}
	p.usedTCX = true
	if p.code.role == Seal {
		if err := p.moveChecks(); err != nil {
			return err
		}
	}
	sentinel, err := ensureSentinel(p.conn, p.bridge)
	if err != nil {
		return err
	}
	position, current := p.position()
	if current.name != p.code.programName(sentinel, p.placement) {
		if err := p.writeProgram(position, current, sentinel); err != nil {
			return err
		}
		p.changed = true
	} else if p.counts() {
		p.counter.adoptDropsMap(current)
	}
	return errors.Join(p.removeFilter(), p.removePrograms(current))
}

func (p *placer) counts() bool { return p.counter != nil && p.code.role == Checks }

// moveChecks turns the filter with the checks into a tcx program, so that a seal in tcx does not precede the checks.
func (p *placer) moveChecks() (err error) {
	at := slices.IndexFunc(p.Filters, func(f Filter) bool { return f.Role == Checks })
	if at < 0 {
		return nil
	}
	checks := *p
	checks.code = classicCode(decode(p.Filters[at].Ops))
	if err := checks.asProgram(); err != nil {
		return err
	}
	p.State, err = Inspect(p.conn, p.hook)
	return err
}

// position returns where the tcx program belongs: at the head, but behind our programs with earlier roles. It also
// returns the program that is there, if that has the same role.
func (p *placer) position() (position link.Anchor, current Program) {
	position, at := link.Head(), 0
	for _, earlier := range keptRoles[:slices.Index(keptRoles, p.code.role)] {
		i := slices.IndexFunc(p.Programs, func(other Program) bool { return other.Role == earlier })
		if i >= at {
			position, at = link.AfterProgramByID(p.Programs[i].id), i+1
		}
	}
	if at < len(p.Programs) && p.Programs[at].Role == p.code.role {
		current = p.Programs[at]
	}
	return position, current
}

// writeProgram replaces current, or attaches a program at position if current is zero.
func (p *placer) writeProgram(position link.Anchor, current Program, sentinel int) error {
	var drops *ebpf.Map
	if p.counts() {
		var err error
		if drops, err = p.counter.openDropsMap(); err != nil {
			return err
		}
		defer drops.Close() // the program keeps the map
	}

	instructions, err := p.code.instructions(drops)
	if err != nil {
		return err
	}
	program, err := loadWithSentinel(p.code.programName(sentinel, p.placement), instructions, sentinel)
	if err != nil {
		return err
	}
	defer program.Close() // the hook keeps the program loaded
	if current == (Program{}) {
		return attach(p.hook, program, position)
	}
	return replace(p.hook, current, program)
}

func (p *placer) removeFilter() error {
	if !p.HasFilter(p.code.role) {
		return nil
	}
	p.changed = true
	return removeFilter(p.conn, p.hook, p.code.priority())
}

// removePrograms detaches the tcx programs that had the role before any change, with one exception.
func (p *placer) removePrograms(except Program) error {
	for _, program := range p.Programs {
		if program.Role != p.code.role || program == except {
			continue
		}
		p.changed = true
		if err := detach(p.hook, program); err != nil {
			return err
		}
	}
	return nil
}
