package firewall

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/privilege"
	"github.com/overweave/overweave/internal/kernel/repair"
)

const (
	// inspectInterval is how often the rules of other programs are read without a notification, because
	// iptables-legacy does not send any. It is a little shorter than the interval of the passes, so that no pass skips it.
	inspectInterval = repair.Interval * 9 / 10
	// forwardPause bounds the work if another program keeps removing our rules from its FORWARD chain.
	forwardPause = 250 * time.Millisecond
	// Programs such as kube-proxy change their rules all the time. After other changes, the Keeper therefore
	// pauses for at least otherPause, and for otherPauseFactor times as long as the last reading took.
	otherPause, otherPauseFactor = time.Second, 50
	// lapseTime is how long a gateway resets the connections that may have got in while its filters were missing.
	// It cannot do so for ever, because it has to guess their direction from the ports. A wrong guess would end a
	// legitimate connection that it takes over from another gateway.
	lapseTime = 10 * time.Minute
)

// weaveNetBridge is the only bridge for which Weave Net has rules.
const weaveNetBridge = "weave"

// A Keeper keeps the firewall rules for a bridge in the kernel, and ends the connections that contradict them.
// It is safe for concurrent use.
type Keeper struct {
	wanted func() Rules
	log    *slog.Logger
	probe  func() (tunnelguard.Level, error) // cached
	wake   func()
	ended  *conntrack.Ended

	foreignChange atomic.Bool  // another program has changed its rules since the last inspection
	readingTime   atomic.Int64 // of the last inspection, in nanoseconds

	workloads workloadIndex
	restricts atomic.Bool // the rules depend on the workloads

	mu        sync.Mutex // held while rules are read or written; guards the fields below
	rules     Rules      // zero before the first Check, except for Tunnels
	tables    [len(tableKinds)]*nft.Owner
	inspected time.Time
	lapsed    time.Time // when the filters were last found missing or damaged
	done      Result    // the changes since the last inspection
	restored  bool      // those changes include a repair
	opened    bool      // the FORWARD chains have had the current rules, so further changes there are repairs
	explainer prereq.Explainer
	reviewDue bool
	former    []Rules // replaced since the last review of the open connections
	bridged   bridgedGuard
	legacy    [2]legacyForward // for IPv4 and IPv6
	migrated  bool             // Weave Net's rules were found in this run
	locked    error            // why the last inspection could not change iptables-legacy; wraps errLocked
	retry     *time.Timer      // starts another inspection after that, or is nil

	cannotGuardPeers bool // the kernel has refused the filter table while Rules.GuardPeers was set

	statusMu sync.Mutex
	status   Status
}

// Keep adds the tasks that maintain the rules for a bridge to a loop. wanted returns the rules, apart from
// Bridge and Tunnels. The rules of a previous run stay untouched until [Keeper.Check] or the next pass.
func Keep(loop *repair.Loop, bridge string, wanted func() Rules, log *slog.Logger) *Keeper {
	k := &Keeper{log: log, probe: sync.OnceValues(tunnelguard.Probe), wake: loop.Poke}
	k.legacy[1].v6 = true
	k.wanted = func() Rules { return wanted().forHost(bridge) }
	k.ended = conntrack.NewEnded(0, conntrack.FirewallMark, tableKinds[filterKind].name(bridge), tableKinds[networksKind].name(bridge))
	for i, kind := range tableKinds {
		var written map[nft.RuleID]rule
		k.tables[i] = nft.Keep(loop, nft.Spec{
			Family: kind.family, Name: kind.name(bridge), Lock: &k.mu,
			Describe: func(b *nft.Batch) { written = addTable(b, i, k.rules, k.ended) },
			Changed:  func(d nft.Difference, restored bool) { k.noteChange(d, written, restored) },
			Damaged: func() {
				if i == filterKind {
					k.lapsed, k.rules.lapsed = time.Now(), true
				}
			},
		})
	}
	k.bridged.table = nft.Keep(loop, nft.Spec{
		Family: nftables.TableFamilyBridge, Name: bridgedTable(bridge), Lock: &k.mu, Describe: k.describeBridged,
	})
	if chains, _ := nft.NewTable(nftables.TableFamilyINet, Table(bridge), 0).Chains(); len(chains) == 0 {
		k.lapsed = time.Now()
	}
	k.watch(loop, changesForward, func() time.Duration { return forwardPause })
	k.watch(loop, changesOthers, k.pause)
	loop.Add("firewall", func(context.Context) ([]string, error) {
		_ = k.Check() // the tables' tasks report their errors, and Status has the other results
		return nil, nil
	})
	loop.Add("open connections", k.reviewConnections)
	return k
}

// pause returns the time between inspections that other programs cause.
func (k *Keeper) pause() time.Duration {
	return max(otherPause, otherPauseFactor*time.Duration(k.readingTime.Load()))
}

// forHost completes the rules for this host. The rules about Docker's bridge turn on connection tracking,
// which slows down every packet, so they are left out on hosts without that device.
func (f Rules) forHost(bridge string) Rules {
	f.Bridge = bridge
	for _, name := range []*string{&f.Isolated, &f.Docker} {
		if *name == "" || *name == bridge {
			*name = ""
		} else if exists, err := device.Exists(*name); !exists && err == nil {
			*name = ""
		}
	}
	return f
}

// changesForward reports whether another program has changed the FORWARD chain of iptables.
func changesForward(c nft.Change) bool {
	ourRule := c.Kind == unix.NFT_MSG_NEWRULE && bytes.Contains(c.Data, []byte(markPrefix))
	return c.Table == "filter" && bytes.Contains(c.Data, []byte("FORWARD\x00")) && !ourRule
}

// changesOthers reports whether a change elsewhere may have added or removed an obstacle.
func changesOthers(c nft.Change) bool {
	return !strings.HasPrefix(c.Table, tablePrefix) && !bytes.Contains(c.Data, []byte(markPrefix))
}

func (k *Keeper) watch(loop *repair.Loop, match func(nft.Change) bool, pause func() time.Duration) {
	loop.Watch(func(ctx context.Context, poke func()) error {
		return privilege.Wrap(nft.Watch(ctx, 0, match, func() {
			k.foreignChange.Store(true)
			poke()
			_ = backoff.Sleep(ctx, pause()) // Watch returns when ctx is done
		}), "watching the packet filter")
	})
}

// noteChange records a change of one of our tables. The caller holds mu.
func (k *Keeper) noteChange(d nft.Difference, written map[nft.RuleID]rule, restored bool) {
	for _, id := range d.Added {
		if r, ok := written[id]; ok {
			k.done.Added = append(k.done.Added, r.String())
		}
	}
	k.done.Removed += d.Removed
	k.restored, k.reviewDue = k.restored || restored, true
	k.wake()
}

// Check applies the rules if they have changed or are due to be verified. It returns an error only if the
// host might route between named networks. All errors appear in Status, and the loop retries.
func (k *Keeper) Check() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	want := k.wanted()
	want.Tunnels, want.lapsed = k.rules.Tunnels, time.Since(k.lapsed) < lapseTime
	want.GuardPeers = want.GuardPeers && !k.cannotGuardPeers
	written := k.restored || len(k.done.Added) > 0 // by the tables' own tasks
	if k.foreignChange.Swap(false) || written || !want.Equal(k.rules) || time.Since(k.inspected) >= inspectInterval {
		k.report(k.apply(want))
	}
	return k.tables[networksKind].Err()
}

// apply writes our tables if the rules are new, and then inspects the rules of other programs. It accepts
// forwarded traffic last, so that no connection starts without its masquerading. The caller holds mu.
func (k *Keeper) apply(want Rules) (done Result, err error) {
	if err := want.check(); err != nil {
		return done, err
	}

	want.workloads = &k.workloads
	k.restricts.Store(want.restricted()) // first, so that no later workload stays pending
	k.settleWorkloads()

	changed := !want.Equal(k.rules)
	if changed {
		k.remember(k.rules)
	}
	k.rules, k.opened = want, k.opened && !changed
	for _, table := range k.tables {
		if changed {
			_ = table.Apply() // Err has the result
		}
		err = errors.Join(err, table.Err())
	}

	// The guard is on by default, so it must not cost a host without nftables its health or its routing.
	if want.GuardPeers && errors.Is(k.tables[filterKind].Err(), errors.ErrUnsupported) {
		k.cannotGuardPeers = true
		want.GuardPeers = false
		return k.apply(want)
	}

	if k.inspected.IsZero() {
		k.applyBridged()
	}
	missing := errors.Is(err, nft.ErrMissing)
	if missing {
		err = fmt.Errorf("cannot %s: %w", want.tasks(), nft.ErrMissing)
	}
	err = k.explainer.Explain(err, prereq.Firewall, prereq.Routes)
	done, k.done, k.inspected = k.done, Result{}, time.Now()
	k.locked = nil
	if err == nil {
		err = k.openForward(want, &done)
	} else if missing {
		// The tables will never be written. Traffic within the bridge does not depend on them, and
		// Docker's rules in iptables-legacy would drop it. Routed traffic stays closed.
		err = errors.Join(err, k.openForward(Rules{Bridge: want.Bridge, bridgedOnly: true}, &done))
	}
	k.opened = k.opened || (err == nil && k.locked == nil)

	var cutOff map[traffic.Kind]string
	done.Obstacles, cutOff = hostObstacles(want)
	if missing { // a command that opens FORWARD would not bring the missing rules
		done.Obstacles = slices.DeleteFunc(done.Obstacles, func(t Trouble) bool { return t.Subject == traffic.SubjectRouted })
	}
	done.Blocked = cutOff[traffic.Bridged]
	done.stranded = cutOff[traffic.Routed]

	k.readingTime.Store(int64(time.Since(k.inspected)))
	return done, privilege.Wrap(err, "the packet filter")
}

// openForward accepts the overlay's traffic in all FORWARD chains, and adds the changes to done. The
// caller holds mu.
func (k *Keeper) openForward(want Rules, done *Result) (err error) {
	note := func(forward Result, failure error) {
		err = errors.Join(err, k.unlessLocked(failure))

		k.restored = k.restored || (k.opened && len(forward.Added)+forward.Removed > 0)
		done.Added = append(done.Added, forward.Added...)
		done.Removed += forward.Removed
		done.Moved += forward.Moved
	}

	// A packet must pass the chains of both variants of iptables.
	for i, v6 := range []bool{false, true} {
		wanted := want.family(v6).forwarding()
		note(openForward(want.Bridge, v6, wanted))
		note(k.legacy[i].open(want.Bridge, wanted))
	}
	return err
}

// unlessLocked returns err, unless another program holds the lock of iptables-legacy. That is
// routine, and only causes another inspection soon. The caller holds mu.
func (k *Keeper) unlessLocked(err error) error {
	if !errors.Is(err, errLocked) {
		return err
	}

	if k.retry != nil {
		k.retry.Stop()
	}
	k.retry = time.AfterFunc(k.pause(), func() {
		k.foreignChange.Store(true)
		k.wake()
	})
	k.locked = cmp.Or(k.locked, err)
	return nil
}

func (f Rules) check() error {
	err := errors.Join(device.CheckNames(f.Bridge), device.CheckAddresses(f.Exposed...))
	if err == nil && f.Isolated != "" {
		err = device.CheckNames(f.Isolated)
	}
	return err
}

// report logs the result of apply, and updates the status. The caller holds mu.
func (k *Keeper) report(done Result, err error) {
	repaired := k.restored
	k.restored = false
	trouble, subnets := done.Obstacles, k.rules.allSubnets()
	if err != nil {
		trouble = append(trouble, Trouble{Subject: traffic.SubjectOther, Text: err.Error()})
	} else if k.rules.Bridge == weaveNetBridge {
		trouble = append(trouble, k.replaceWeaveNet(subnets)...)
	}
	if k.locked != nil {
		trouble = append(trouble, Trouble{Subject: traffic.SubjectUndecided, Text: fmt.Sprintf("%s%s: %v", Undecided, traffic.Bridged, k.locked)})
	}

	refused := k.refusedClients()
	members := k.refusedMembers()

	k.statusMu.Lock()
	defer k.statusMu.Unlock()
	for _, t := range trouble {
		if !slices.Contains(k.status.Trouble, t) {
			k.log.Warn("firewall may block traffic", "trouble", t.Text)
		}
	}
	k.status.Trouble = trouble
	k.status.Subnets = subnets
	k.status.Refused = refused
	k.status.RefusedMembers = members
	k.status.Blocked = done.Blocked
	if k.migrated {
		k.status.Blocked = cmp.Or(done.Blocked, done.stranded)
	}
	k.status.WeaveNetPolicy = slices.Contains(trouble, Trouble{Subject: traffic.SubjectOther, Text: leftoverPolicy})
	k.status.Inspected = true
	k.status.PeersUnguarded = k.cannotGuardPeers
	if err != nil {
		return
	}
	k.status.Exposed, k.status.Restricted = k.rules.Exposed, k.rules.restricted()
	k.status.Inbound = k.rules.restricted() && k.rules.admitsAnyone()
	switch added := strings.Join(done.Added, ", "); {
	case repaired:
		k.status.Repairs++
		k.log.Warn("firewall rules restored", "added", added, "removed", done.Removed)
	case done.Removed > 0:
		k.log.Info("firewall rules updated", "added", added, "removed", done.Removed)
	case len(done.Added) > 0: // routine at the start and after "expose"
		k.log.Debug("firewall rules added", "added", added)
	case done.Moved > 0:
		k.log.Info("firewall rules moved below the rules of another program", "moved", done.Moved)
	}
}

const leftoverPolicy = "leftover rules of Weave Net's policy controller (chains WEAVE-NPC*) drop connections to new pods"

// replaceWeaveNet removes the rules of Weave Net, which ours replace. It describes problems with rules that stay.
func (k *Keeper) replaceWeaveNet(subnets []netip.Prefix) (trouble []Trouble) {
	found, err := replaceWeaveNetRules(weaveNetBridge, subnets)
	k.migrated = k.migrated || found.Policy || len(found.Removed) > 0
	err = k.unlessLocked(err)
	if err != nil {
		trouble = append(trouble, Trouble{Subject: traffic.SubjectOther, Text: err.Error()})
	}
	if len(found.Removed) > 0 {
		k.log.Info("firewall rules of Weave Net removed", "chains", found.Removed)
	}
	if found.Policy {
		trouble = append(trouble, Trouble{Subject: traffic.SubjectOther, Text: leftoverPolicy})
	}
	return trouble
}

// reviewConnections is the task that ends contradicting connections after the rules have changed. It does not
// hold mu meanwhile, because reading a large conntrack table takes seconds.
func (k *Keeper) reviewConnections(context.Context) ([]string, error) {
	k.mu.Lock()
	due, former, now := k.reviewDue, k.former, k.rules
	k.reviewDue, k.former = false, nil
	k.mu.Unlock()
	if !due {
		return nil, nil
	}
	var before policy
	for _, f := range former {
		before.tables = append(before.tables, policyOf(f).tables...)
	}
	n, err := review(before, policyOf(now), k.ended)
	if n > 0 {
		k.log.Info("open connections adjusted to the firewall rules", "connections", n)
	}
	if err != nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.reviewDue = true
		k.remember(former...)
	}
	return nil, err
}

// remember keeps replaced rules for the next review, because their translations outlive them. The limit
// matters only if the reviews keep failing. The caller holds mu.
func (k *Keeper) remember(rules ...Rules) {
	const limit = 64
	k.former = append(k.former, rules...)
	k.former = k.former[max(0, len(k.former)-limit):]
}

// GuardTunnels sets the guard of encrypted tunnels. The rules change at once, but not before the first
// Check, because they share a table with rules that are not known until then. Failures are retried.
func (k *Keeper) GuardTunnels(ports []uint16, plain []tunnelguard.Tunnel) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.rules.Tunnels = tunnelguard.Rules{Ports: ports, Plain: plain}
	var unfiltered string
	if len(ports) > 0 {
		var lack error
		k.rules.Tunnels.Level, lack = k.probe()
		if lack != nil {
			unfiltered = lack.Error()
		}
	}
	if !k.inspected.IsZero() {
		_ = k.tables[filterKind].Apply() // the table's task retries, and reports the error
		k.applyBridged()
	}
	k.statusMu.Lock()
	defer k.statusMu.Unlock()
	k.status.Unfiltered = unfiltered
}

// GuardedPorts returns the ports of the last call of GuardTunnels.
func (k *Keeper) GuardedPorts() []uint16 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.rules.Tunnels.Ports)
}

// Status returns the status of the rules.
func (k *Keeper) Status() Status {
	k.statusMu.Lock()
	defer k.statusMu.Unlock()
	return k.status
}

// Ensure applies the rules once, as a new Keeper would, and leaves them in the kernel. Obstacles are also returned
// with an error. The error wraps [errors.ErrUnsupported] if the rules need a table, and the kernel has no nftables.
func Ensure(f Rules) (Result, error) {
	log := slog.New(slog.DiscardHandler)
	k := Keep(repair.NewLoop(log), f.Bridge, nil, log)
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.apply(f)
}
