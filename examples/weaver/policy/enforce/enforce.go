// Package enforce keeps a host's packet filter in sync with the network policies of a cluster.
//
// Create an [Enforcer] with [New] and run it. A client of the API server reports cluster objects
// with [Enforcer.Sync] and the Set and Delete methods, and the code that attaches pods calls
// [Enforcer.Attach] and [Enforcer.Detach]. The two can call at any time, without coordination. Pods
// stay isolated if the API server fails or is unreachable.
package enforce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/lifecycle"
)

// Filter enforces compiled rules. It is implemented by Filter and Gate of the SDK's package
// fastdp/hostnet/lists. Only Disconnect is called concurrently with other methods.
type Filter interface {
	// Apply applies an update as a whole, or returns an error and changes nothing.
	Apply(acl.Update) error
	// Check returns an error if the installed rules differ from the applied updates.
	Check() error
	// Disconnect ends the open connections for which denied returns true, and returns their number.
	Disconnect(denied func(allow.Connection) bool) (int, error)
	// Unlogged returns the number of denied packets that have exceeded the log's rate limit.
	Unlogged() uint64
}

// Guard prevents pods from spoofing their source addresses, and keeps broadcast from pods whose
// ingress is restricted. It is implemented by lists.Guard and lists.Gate. Its methods are not called
// concurrently.
type Guard interface {
	Reset([]acl.Endpoint) error
	Set(acl.Endpoint) error
	Delete(port string) error
	// Check returns an error if another program has changed the guard's rules.
	Check() error
}

// Watcher is an optional interface of a [Filter] or a [Guard]. With a Watcher, the changes of other
// programs are repaired at once, instead of at the next periodic check.
type Watcher interface {
	// Watch calls changed whenever Check may have a new result, until ctx is canceled. It runs
	// concurrently with the other methods.
	Watch(ctx context.Context, changed func()) error
}

// Log delivers the packets that the filter has denied. It is implemented by lists.Log.
type Log interface {
	Read() (acl.Denial, error)
	Lost() uint64 // how often the log has overflowed
	Close() error // unblocks Read
}

// Config configures an [Enforcer]. Only Filter is required.
type Config struct {
	Filter Filter
	// Guard prevents address spoofing. It may be nil. If Reset fails with
	// [errors.ErrUnsupported], policies are enforced without the guard, and [Status.Faults] says so
	// while they isolate a pod on this host.
	Guard Guard
	// Endpoints lists the pods that were attached before this process started. They stay isolated.
	Endpoints []policy.Endpoint
	// Adopted lists the running containers that another program has attached, without a Pod. Such a
	// container becomes an endpoint in the same update in which a pod is reported at its address.
	Adopted []policy.Endpoint
	// OpenLog opens the log of denied packets. If it is nil, denials are not reported.
	OpenLog func() (Log, error)
	// Prepare, if not nil, is called periodically to apply the host settings that the filter needs.
	Prepare func() error
	// Active, if not nil, is called once the rules for the objects of [Enforcer.Sync] are in effect, and is
	// retried until it succeeds. It can remove the rules of another policy controller. Attach does not wait for it.
	Active func() error
	// Bypassed, if not empty, explains why packets between pods bypass the filter. Attach then
	// fails for a pod that a policy selects, and [Status.Faults] reports such pods that already run.
	Bypassed string
	// Leak, if not nil, explains why some packets between pods bypass the filter at present, or returns "".
	// The rules are installed all the same, but Attach fails for a new pod that a policy selects.
	Leak func() string
	// Unprotected, if not nil, is called by [Enforcer.Status]. It describes the pods or the traffic
	// on this host that the policies do not cover, such as pods that are not attached, or returns "".
	Unprotected func() string
	// File is where the cluster objects are saved between runs, so that pods can be isolated before
	// the API server responds. If it is empty, nothing is saved.
	File string
	// Log receives log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

const (
	checkInterval = 2 * time.Second
	saveInterval  = 30 * time.Second
	firstRetry    = 100 * time.Millisecond
	lastRetry     = 10 * time.Second
	// Events are collected for a multiple of the time that the last update took, so that thousands of them per second do not
	// occupy the host.
	idleFactor = 4
	minPause   = 5 * time.Millisecond
	maxPause   = 50 * time.Millisecond
)

// Names of faults with which no pod can start.
const (
	spoofGuard   = "spoof guard"
	packetFilter = "packet filter"
)

// Names of faults with which denied connections may stay open.
const (
	escaped        = "connections of new pods"
	escapedInLapse = "connections opened without rules"
)

// Names of faults that leave the policies in effect.
const (
	deniedLog     = "log of denied connections"
	storedObjects = "stored objects"
)

// Enforcer enforces network policies on a host. It is safe for concurrent use.
type Enforcer struct {
	cfg    Config
	log    *slog.Logger
	run    lifecycle.Run
	wake   chan struct{} // makes Run update the rules soon
	synced chan struct{} // closed when the objects of the cluster are known

	mu        sync.Mutex // guards the fields below, the filter and the guard
	compiler  *policy.Compiler
	ready     bool  // synced is closed
	current   bool  // Sync has been called, so the objects are not those of a previous run
	changed   bool  // since the last save
	urgent    bool  // a policy has changed since the last save
	stale     bool  // the rules in the kernel are unknown: the next update must have all
	unguarded bool  // the same for the guard
	lapsed    bool  // the rules were missing or wrong, and denied connections may have been opened
	noGuard   error // why the kernel does not support the guard, or nil
	inEffect  bool  // the kernel has the rules for the objects of Sync
	active    bool  // Config.Active has succeeded
	endpoints map[string]policy.Endpoint
	isolated  map[acl.Subject]bool // in the kernel
	problems  map[policy.NamespacedName][]string
	faults    map[string]error // by what failed
	repairs   int
	errors    int
	denials   denials

	adopted map[netip.Addr]policy.Endpoint // the containers whose pods are not known yet

	arrived    map[netip.Addr]bool // see noteArrival
	nextReview time.Time           // see reviewArrivals
}

// New returns an Enforcer. It changes nothing on the host.
func New(c Config) (*Enforcer, error) {
	if c.Filter == nil {
		return nil, errors.New("enforce: Config.Filter is required")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	e := &Enforcer{
		cfg: c, log: c.Log, wake: make(chan struct{}, 1), synced: make(chan struct{}),
		compiler: policy.NewCompiler(), stale: true, unguarded: true, endpoints: map[string]policy.Endpoint{}, isolated: map[acl.Subject]bool{},
		problems: map[policy.NamespacedName][]string{}, faults: map[string]error{}, denials: newDenials(), arrived: map[netip.Addr]bool{},
	}
	for _, endpoint := range c.Endpoints {
		e.endpoints[endpoint.ID] = endpoint
		e.compiler.Attach(endpoint)
	}
	e.adopted = byAddress(c.Adopted)
	return e, nil
}

// Run enforces the policies until ctx is canceled, and leaves the rules in effect when it returns.
// It uses the objects saved by the previous run until the current objects are known.
func (e *Enforcer) Run(ctx context.Context) error {
	if err := e.run.Begin(); err != nil {
		return err
	}
	e.restore()
	var reader sync.WaitGroup
	defer reader.Wait()
	if e.cfg.OpenLog != nil {
		reader.Go(func() { e.readLog(ctx) })
	}
	changed := e.watch(ctx, &reader)
	check, save := time.NewTicker(checkInterval), time.NewTicker(saveInterval)
	defer check.Stop()
	defer save.Stop()
	defer e.save()
	e.prepare()
	retry := backoff.Delay{Min: firstRetry, Max: lastRetry}
	for {
		var again <-chan time.Time
		pause, err := e.update()
		if err == nil {
			retry.Reset()
			e.activate()
		} else {
			again = time.After(retry.Next())
		}
		if backoff.Sleep(ctx, pause) != nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-e.wake:
		case <-again:
		case <-changed:
			e.check()
		case <-check.C:
			e.check()
			e.reviewArrivals()
			e.savePolicies()
		case <-save.C:
			e.save()
		}
	}
}

// update applies all changes, and returns how long to collect the next ones.
func (e *Enforcer) update() (pause time.Duration, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	begin := time.Now()
	err = e.apply()
	e.inEffect = e.current && err == nil
	return min(max(idleFactor*time.Since(begin), minPause), maxPause), err
}

// apply applies all changes to the kernel. The caller holds mu.
func (e *Enforcer) apply() error {
	if !e.ready {
		return nil
	}
	if err := e.restoreGuard(); err != nil {
		return err
	}
	var u acl.Update
	if e.stale {
		u = e.compiler.Rules()
	} else {
		u = e.compiler.Update()
	}
	var err error
	if e.cfg.Bypassed == "" {
		err = e.cfg.Filter.Apply(u)
	}
	e.fault(packetFilter, err)
	e.stale = err != nil
	if err != nil {
		if errors.Is(err, os.ErrNotExist) { // the table was removed, and the notification is still on its way
			e.lapsed, e.unguarded = true, true
		}
		return err
	}
	if u.Reset {
		clear(e.isolated)
	}
	for _, s := range u.RemovedSubjects {
		delete(e.isolated, acl.Subject{Addr: s.Addr, Direction: s.Direction, ToNode: s.ToNode})
	}
	for _, s := range u.AddedSubjects {
		e.isolated[acl.Subject{Addr: s.Addr, Direction: s.Direction, ToNode: s.ToNode}] = true
	}
	if e.lapsed {
		// A conntrack entry has no start time, so older connections that the policies deny end too.
		var err error
		if len(e.isolated) > 0 {
			err = e.disconnect(rulesMissing, e.deniedHere)
		}
		e.fault(escapedInLapse, err)
		e.lapsed = err != nil
	}
	if e.cfg.Bypassed != "" {
		e.reportBypass()
	}
	return e.updateGuard(u)
}

// activate calls Config.Active if that is due. It does not hold mu meanwhile, so that pods can be
// attached.
func (e *Enforcer) activate() {
	e.mu.Lock()
	due := e.inEffect && !e.active
	e.mu.Unlock()
	if !due || e.cfg.Active == nil || e.cfg.Bypassed != "" {
		return
	}

	err := e.cfg.Active()

	e.mu.Lock()
	defer e.mu.Unlock()
	e.fault("rules of another controller", err)
	e.active = err == nil
}

// reportBypass records that policies have no effect. The caller holds mu.
func (e *Enforcer) reportBypass() {
	var err error
	if e.selected() > 0 {
		err = fmt.Errorf("network policies select pods on this host but are not enforced: %s", e.cfg.Bypassed)
	}
	e.fault("bypass", err)
}

// selected returns the number of addresses on this host whose pods a policy selects. The caller
// holds mu.
func (e *Enforcer) selected() (n int) {
	seen := map[netip.Addr]bool{}
	for s := range e.isolated { // which also has the pods that Deny rules name as their peers
		if !seen[s.Addr] && e.compiler.State().Selected(s.Addr) {
			n++
		}
		seen[s.Addr] = true
	}
	return n
}

// fault records the result of an operation, and logs changes. The caller holds mu.
func (e *Enforcer) fault(what string, err error) {
	before := e.faults[what]
	switch {
	case err == nil && before != nil:
		delete(e.faults, what)
		e.log.Info("network policy fault resolved", "component", what)
	case err != nil:
		e.errors++
		e.faults[what] = err
		if before == nil || before.Error() != err.Error() {
			e.log.Warn("network policy fault", "component", what, "err", err)
		}
	}
}

// check compares the host with what it should be. The next update repairs differences.
func (e *Enforcer) check() {
	e.prepare()
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.ready || e.stale || e.cfg.Bypassed != "" {
		return
	}
	if err := e.verify(); err != nil {
		e.log.Warn("restoring network policy rules that another program changed", "err", err)
		e.repairs++
		e.stale, e.unguarded, e.lapsed = true, true, true
	}
}

func (e *Enforcer) prepare() {
	if e.cfg.Prepare == nil || e.cfg.Bypassed != "" {
		return
	}
	err := e.cfg.Prepare()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.fault("settings of the kernel", err)
}
