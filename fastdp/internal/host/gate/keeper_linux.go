package gate

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/google/nftables"

	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/routing"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A Keeper holds the records of one bridge's ports, and keeps their protection in the kernel. It is safe for
// concurrent use. To protect a port before its first frame, call Set, create the device, call Filter, and only then
// connect the device to the bridge.
type Keeper struct {
	records
	cfg     Config
	loop    *repair.Loop
	hooks   *tchook.Keeper
	sources []*Source // constant while the loop runs

	// Unisolated says why named networks are not isolated. It is constant after Open.
	Unisolated error

	ranges   []netip.Prefix    // of the address guard
	noTable  error             // why the guards cannot be in nftables, if that is known
	counters map[string]uint64 // the kernel's counters at the last call of GuardDrops
	drops    uint64            // the result of that call

	tables                     nft.Group
	guardTable, isolationTable *nft.Owner
	isolated                   netip.Prefix // the range of all networks, or zero without isolation
	peerGuard                  PeerGuard
	warnedOfClamp              bool

	// See SetNetworksExist. Until its first call, networksExist is true as a precaution.
	networksExist bool
	networksKnown bool
	lingerUntil   time.Time // until then, the devices that have the isolation's tc filters keep them

	// checkReceived keeps the isolation's second hook after the last member has left, until the cluster has no networks.
	// Otherwise a network's frame could enter the bridge under the old rules, and leave it under the new rules.
	checkReceived bool
}

// Open replaces the guards and the isolation of a previous run, and adds the Keeper's tasks to a loop that is not
// running yet. It leaves the lists of a previous run alone; see [Keeper.AddSource].
func Open(loop *repair.Loop, c Config) (*Keeper, error) {
	k := &Keeper{cfg: c, loop: loop, hooks: tchook.NewKeeper(c.Bridge), networksExist: true}
	k.ports = map[string]Port{}
	k.members = map[netip.Prefix]int{}
	k.hosts = map[string]bool{}
	k.unfiltered = map[string]bool{}
	k.ranges = c.AddressRanges

	// Until Filter has seen its device, a port keeps the rules that it has depended on.
	unfiltered := nftchecks.Unfiltered(c.Bridge, c.RAGuard)
	for _, p := range c.Ports {
		p.mayBeSealed = true
		p.unfiltered = k.needsFallback(p) && (c.NoBackstop || unfiltered[p.Name])
		k.put(p)
	}
	k.guardTable = k.tables.Keep(loop, nft.Spec{
		Family: nftables.TableFamilyBridge, Name: nftchecks.GuardTable(c.Bridge), Lock: &k.mu, Describe: k.describeGuards,
	})
	k.isolationTable = k.tables.Keep(loop, nft.Spec{
		Family: nftables.TableFamilyBridge, Name: netmac.Table(c.Bridge), Lock: &k.mu, Describe: k.describeIsolation,
	})
	loop.Watch(func(ctx context.Context, _ func()) error { return k.hooks.Watch(ctx, c.Recheck) })
	if err := k.openGuards(); err != nil {
		return nil, err
	}
	if err := k.openIsolation(); err != nil {
		return nil, err
	}
	return k, nil
}

// lockAll locks the sources and then the Keeper. A source calls the Keeper with its own lock held, so that is the
// only possible order.
func (k *Keeper) lockAll() (unlock func()) {
	for _, s := range k.sources {
		s.cfg.Lock.Lock()
	}
	k.mu.Lock()
	return func() {
		k.mu.Unlock()
		for _, s := range k.sources {
			s.cfg.Lock.Unlock()
		}
	}
}

// Set replaces the record of a port, except for its Lists. It writes the port's rules, and the changes that the
// sources have staged, in one nftables transaction. The cost does not depend on the other ports, unless a table gains
// its first or loses its last port of some kind. After an error the record is replaced all the same, and the loop retries.
//
// Set reports whether the host has gained its first member of a named network, or lost its last.
func (k *Keeper) Set(p Port) (firstOrLast bool, err error) {
	defer k.lockAll()()
	before := k.port(p.Name)
	p.Lists = before.Lists
	p.mayBeSealed = p.Attached && before.mayBeSealed
	p.pinMAC(before.MAC)
	p.unfiltered = k.needsFallback(p) && (k.cfg.NoBackstop || before.unfiltered)
	hadMembers, hadHosts := len(k.members) > 0, len(k.hosts) > 0
	k.put(p)
	k.checkReceived = k.checkReceived || hadMembers

	firstOrLast = hadMembers != (len(k.members) > 0)
	edits := k.guardEdits(before, p)
	if firstOrLast || hadHosts != (len(k.hosts) > 0) { // the lookups in those sets come or go
		edits = append(edits, nft.Edit{Owner: k.isolationTable})
	} else {
		edits = append(edits, k.isolationEdits(before, p)...)
	}
	for _, s := range k.sources {
		s.touch(before)
		edits = append(edits, s.takeEdits()...)
	}
	return firstOrLast, prereq.Explain(nft.ChangeAll(edits...), k.featuresOf(p)...)
}

// featuresOf returns the features for which a port has nftables rules of its own.
func (k *Keeper) featuresOf(p Port) (features []prereq.Feature) {
	if p.Network.IsValid() {
		features = append(features, prereq.Networks)
	}
	for _, s := range k.sources {
		if p.Lists[s.cfg.Kind].listed() {
			features = append(features, s.feature())
		}
	}
	return features
}

// pinMAC gives a port a MAC address if its lists need one. It prefers known, because a container can change its address.
func (p *Port) pinMAC(known []byte) {
	if p.MAC != nil || !p.Attached || !p.NeedsMAC() {
		return
	}
	p.MAC = known
	if p.MAC == nil {
		p.MAC, _ = device.PeerMAC(p.Name) // the workload may have just exited, and otherwise its seal cuts it off
	}
}

// SupportsLists reports whether frames pass nftables on the bridge, which every [Source] needs.
func (k *Keeper) SupportsLists() bool { return k.checkBridgeTables() == nil }

// checkBridgeTables returns why frames do not pass nftables on the bridge, or nil.
func (k *Keeper) checkBridgeTables() error {
	switch {
	case k.cfg.Bypassed != nil:
		return k.cfg.Bypassed
	case k.Unisolated == nil: // the isolation has a bridge table
		return nil
	}
	trial := nftchecks.New(nftchecks.Config{Table: "overweave-trial-" + k.cfg.Bridge, Guards: nftchecks.Guards{Spoof: true}})
	defer trial.Remove()
	if err := trial.Reset(nil); errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

// Gaps says which ports lack a tc filter and so depend on nftables alone, or returns nil.
func (k *Keeper) Gaps() error {
	if err := k.hooks.Gaps(); err != nil {
		return fmt.Errorf("workloads are protected only by nftables rules: %w", err)
	}
	return nil
}

// Remove removes the protection of a bridge, except for network policies. Ports that are still sealed stay cut off.
func Remove(bridge string) error {
	_, errRules := nft.NewTable(nftables.TableFamilyINet, ruleset.AccessTables+bridge, 0).Remove()
	_, errPassage := nft.NewTable(nftables.TableFamilyBridge, ruleset.AccessTables+bridge, 0).Remove()
	return errors.Join(errRules, errPassage, nftchecks.RemoveFor(bridge), tchook.Remove(bridge), routing.Remove(bridge))
}
