package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"

	"github.com/overweave/overweave/fastdp/internal/host/bridgenf"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// A Source is one origin of lists. It has two tables with the same name: the inet table judges connections, and the
// bridge table lets only the judged packets through the restricted ports. A packet must pass the tables of every source.
//
// The tables of a previous run stay untouched until the first call of Apply. The caller of Prepare, Apply, Stage, Err and
// Unlogged must hold SourceConfig.Lock.
type Source struct {
	keeper *Keeper
	cfg    SourceConfig
	lock   sync.Locker // SourceConfig.Lock and then the Keeper's mutex
	canLog func() bool

	// The Keeper's mutex guards these fields.
	layout           nftacl.Layout
	rules, passage   *nft.Owner
	listed, guarded  int // the numbers of ports with lists, and with the spoof guard
	range6           netip.Prefix
	unlogged         nftacl.Unlogged
	loaded           bool   // Apply has been called
	filtering        bool   // the bridge's packets should pass netfilter
	lapses, reviewed uint64 // how often a table was damaged, and how many of those times a review has covered

	// The changes that the tables do not have yet.
	staged  []Change
	touched map[string]Port // the records that the bridge table has for the changed ports
	shape   shape           // of the bridge table
	bridge  net.HardwareAddr
}

// locks is a list of locks in the order of their acquisition.
type locks []sync.Locker

func (l locks) Lock() {
	for _, lock := range l {
		lock.Lock()
	}
}

func (l locks) Unlock() {
	for _, lock := range l {
		lock.Unlock()
	}
}

// AddSource registers a source of lists without changing the host. It must be called before the loop runs, and not
// concurrently with other methods.
func (k *Keeper) AddSource(c SourceConfig) *Source {
	s := &Source{keeper: k, cfg: c, lock: locks{c.Lock, &k.mu}, canLog: sync.OnceValue(nftacl.CanLog), touched: map[string]Port{}}
	if c.Kind == AccessRules {
		s.cfg.Table = ruleset.AccessTables + k.cfg.Bridge
		s.cfg.LogGroup = k.cfg.PeerPort
		s.layout = s.accessLayout()
	} else {
		s.layout = *PolicyLayout(c.LogGroup, conntrack.NewEnded(0, conntrack.PolicyMark, c.Table))
	}
	s.restrict(c.Ports)
	chains, _ := nft.NewTable(nftables.TableFamilyINet, s.cfg.Table, 0).Chains() // a kernel without nftables has no table
	s.filtering = s.listed > 0 || len(chains) > 0 && c.Kind == AccessRules
	if len(chains) == 0 && hadLists(c) {
		s.lapses++
	}
	damaged := func() { s.lapses++ }
	s.rules = k.tables.Keep(k.loop, nft.Spec{
		Family: nftables.TableFamilyINet, Name: s.cfg.Table, Lock: s.lock, Describe: s.describeRules, Damaged: damaged,
		Replace: c.Kind == Policies,
	})
	s.passage = k.tables.Keep(k.loop, nft.Spec{
		Family: nftables.TableFamilyBridge, Name: s.cfg.Table, Lock: s.lock, Describe: s.describePassage, Damaged: damaged,
	})
	k.loop.Add("lists of workloads", s.catchUp)
	k.loop.Add("connections of restricted workloads", s.reviewLapse)
	k.loop.Add("connections that the previous run ended", s.adoptEnded())
	k.loop.Add("netfilter on the bridge", s.repairFiltering)
	k.sources = append(k.sources, s)
	return s
}

// HasSource reports whether AddSource has been called for a kind.
func (k *Keeper) HasSource(kind Kind) bool {
	return slices.ContainsFunc(k.sources, func(s *Source) bool { return s.cfg.Kind == kind })
}

// hadLists reports whether the previous run enforced a source's lists. Running pods do not prove that, because policies
// may have just been turned on.
func hadLists(c SourceConfig) bool {
	if c.Kind == Policies {
		return tchook.AnySealed(slices.Collect(maps.Keys(c.Ports)))
	}
	return len(c.Ports) > 0
}

// Prepare makes the host ready for a workload with lists, or returns why it cannot enforce them. subnets returns
// the subnets of all workloads on the bridge.
func (s *Source) Prepare(subnets func() []netip.Prefix) error {
	if s.filtering { // writers hold SourceConfig.Lock too
		return nil
	}
	// Otherwise the error would ask for br_netfilter, which affects all bridges and would not help.
	if err := prereq.MissingNFTables(); err != nil {
		return err
	}
	if err := bridgenf.Load(); err != nil {
		return err
	}
	bridge := s.keeper.cfg.Bridge
	if _, err := bridgenf.Needed("access rules", bridge, subnets()); err != nil {
		return err
	}
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	err := bridgenf.Set(bridge, bridgenf.Options{IPv4: true, IPv6: true})
	s.filtering = err == nil
	return err
}

// Stage is like Apply, but leaves the writing to the next call of Apply or [Keeper.Set], or to the loop. Use it for a
// workload that is about to be attached.
func (s *Source) Stage(c Change) {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	s.stage(c)
}

func (s *Source) stage(c Change) {
	s.restrict(c.Ports)
	c.Ports = nil
	if !c.Empty() {
		s.staged = append(s.staged, c)
	}
}

// Apply changes the lists and the restrictions of ports in one transaction, and sets the tc filters of those ports.
// After an error the records are changed all the same, and the loop retries.
func (s *Source) Apply(c Change) error {
	k := s.keeper
	k.mu.Lock()
	defer k.mu.Unlock()
	// A seal without its rules would cut the port off, so it goes before the rules and comes after them.
	var errs []error
	for name, change := range c.Ports {
		p := k.port(name)
		had := p.Lists[s.cfg.Kind]
		p.Lists[s.cfg.Kind].Sent = had.Sent && change.Sent
		p.Lists[s.cfg.Kind].Received = had.Received && change.Received
		if p.Lists[s.cfg.Kind] != had {
			errs = append(errs, s.filter(p))
		}
	}
	s.stage(c)
	if err := s.commit(); err != nil {
		k.cfg.Recheck("")
		return errors.Join(append(errs, err)...)
	}
	for name := range c.Ports {
		errs = append(errs, s.filter(k.port(name)))
	}
	return errors.Join(errs...)
}

// filter sets the tc filters of a port. After an error the loop retries, and reports the port.
func (s *Source) filter(p Port) error {
	err := s.keeper.filter(p)
	if err != nil {
		s.keeper.cfg.Recheck(p.Name)
	}
	if s.cfg.Kind == Policies { // the tables enforce them alone, so one port must not keep all pods from starting
		return nil
	}
	return err
}

// Err returns the error of the last attempt to write the tables.
func (s *Source) Err() error {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	return errors.Join(s.rules.Err(), s.passage.Err())
}

// commit writes the staged changes.
func (s *Source) commit() error {
	if s.loaded {
		return nftchecks.Unsupported(nft.ChangeAll(s.takeEdits()...), s.feature())
	}
	s.loaded = true
	s.keeper.cfg.Recheck("") // the seals of the previous run may now be changed
	s.keeper.loop.Poke()     // a review may be due

	// The passage may require the label only while the rules give it to the ports, as in takeEdits.
	edits := []nft.Edit{{Owner: s.rules}, {Owner: s.passage}}
	if s.listed == 0 {
		slices.Reverse(edits)
	}
	return nftchecks.Unsupported(nft.ChangeAll(edits...), s.feature())
}

// feature returns the feature that the source's lists belong to.
func (s *Source) feature() prereq.Feature {
	if s.cfg.Kind == Policies {
		return prereq.Policies
	}
	return prereq.AccessRules
}

// restrict changes the records of ports.
func (s *Source) restrict(changes map[string]PortChange) {
	for name, change := range changes {
		p := s.keeper.port(name)
		s.count(p, -1)
		before := p
		p.Lists[s.cfg.Kind] = change.Restriction
		p.pinMAC(change.MAC)
		s.keeper.put(p)
		s.count(p, 1)
		s.remember(before)
	}
}

func (s *Source) count(p Port, delta int) {
	r := p.Lists[s.cfg.Kind]
	if r.listed() {
		s.listed += delta
	}
	if r.guarded() {
		s.guarded += delta
	}
}

// touch notes that the Keeper has replaced a record.
func (s *Source) touch(before Port) {
	if before.Lists[s.cfg.Kind] != (Restriction{}) {
		s.remember(before)
	}
}

func (s *Source) remember(before Port) {
	if _, known := s.touched[before.Name]; !known {
		s.touched[before.Name] = before
	}
}

// takeEdits returns the edits that bring both tables up to date.
func (s *Source) takeEdits() (edits []nft.Edit) {
	if !s.loaded {
		return nil
	}
	staged, touched := s.staged, s.touched
	s.staged, s.touched = nil, map[string]Port{}
	switch {
	case slices.ContainsFunc(staged, func(c Change) bool { return c.Reset }):
		edits = append(edits, nft.Edit{Owner: s.rules})
	case len(staged) > 0:
		edits = append(edits, nft.Edit{Owner: s.rules, Fill: func(b *nft.Batch) {
			for _, c := range staged {
				s.edit(b, c)
				b.Queue() // a later change may remove what this change adds
			}
		}})
	}
	switch {
	case s.wantedShape() != s.shape:
		s.keeper.loop.Poke() // netfilter on the bridge may have to be turned on or off
		edits = append(edits, nft.Edit{Owner: s.passage})
		if s.listed == 0 { // the ports must stop requiring the label before they stop getting it
			slices.Reverse(edits)
		}
	case len(touched) > 0 && s.shape != shape{}:
		edits = append(edits, nft.Edit{Owner: s.passage, Fill: func(b *nft.Batch) {
			for name, before := range touched {
				s.replacePort(b, before, s.keeper.port(name))
			}
		}})
	}
	return edits
}

// describeRules adds the inet table. Without access rules there is no table for them, so that conntrack stays off.
func (s *Source) describeRules(b *nft.Batch) {
	s.staged = nil
	c := s.cfg.Rules()
	if len(c.AddedSubjects) == 0 && s.cfg.Kind == AccessRules {
		return
	}
	s.layout.LogGroup = 0
	if s.canLog() {
		s.layout.LogGroup = s.cfg.LogGroup
	}
	s.range6 = c.Range6
	s.unlogged.Replaced()
	s.addLabelChains(b)
	s.edit(b, c)
	s.describeLabels(b)
}

// catchUp is the task that writes the changes which were staged for a failed attach, and that follows the bridge's address.
func (s *Source) catchUp(context.Context) ([]string, error) {
	s.lock.Lock()
	defer s.lock.Unlock()
	edits := s.takeEdits()
	if s.shape.listed && !bytes.Equal(s.bridge, s.bridgeMAC()) {
		edits = append(edits, nft.Edit{Owner: s.passage})
	}
	_ = nft.ChangeAll(edits...) // the tasks of the tables retry, and report the error
	return nil, nil
}

func (s *Source) bridgeMAC() net.HardwareAddr {
	link, _ := device.Lookup(s.keeper.cfg.Bridge) // catchUp notices when a missing bridge is back
	return link.MAC
}

// repairFiltering is the task that keeps the bridge's options on while any source has lists, and turns them off afterwards.
func (s *Source) repairFiltering(context.Context) (repairs []string, err error) {
	s.lock.Lock()
	defer s.lock.Unlock()
	bridge := s.keeper.cfg.Bridge
	switch {
	case s.listed > 0 || s.filtering && !s.loaded:
		if s.filtering && (!ruleset.CallsIPHooks(bridge, false) || !ruleset.CallsIPHooks(bridge, true)) {
			repairs = []string{"turned on again"}
		}
		s.filtering = true
		err = errors.Join(bridgenf.Load(), bridgenf.Set(bridge, bridgenf.Options{IPv4: true, IPv6: true}))
	case s.filtering:
		if !slices.ContainsFunc(s.keeper.sources, func(other *Source) bool { return other != s && other.filtering }) {
			err = bridgenf.Set(bridge, bridgenf.Options{})
		}
		s.filtering = err != nil
	}
	if err != nil {
		return nil, fmt.Errorf("the lists of workloads need netfilter on bridge %s: %w", bridge, err)
	}
	return repairs, nil
}

// Sealed returns those of the ports that have a seal for access rules, whether or not their lists are known.
func (*Source) Sealed(ports []string) map[string]bool { return tchook.Sealed(ports) }
