package shortcut

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// checkInterval is the interval between checks of the things that send no notifications. It
	// also limits how often changing rules are read.
	checkInterval = time.Second
	// settle is the pause after a pass, in which further notifications can accumulate.
	settle = 20 * time.Millisecond
)

// engine keeps the programs and their maps in line with the datapath and the host. Only the
// goroutine of Run makes requests that depend on the network namespace.
type engine struct {
	*Shortcut
	programs        *program.Programs
	decapsulatesGSO atomic.Bool // see program.DecapsulatesGSO

	// These fields belong to the goroutine of Run.
	rtnl     *netlink.Conn
	known    known
	active   activeSet
	senders  map[int]bool // the containers' ports that should have the program
	captures []int        // the devices on which packet sockets captured at the last check
	attached map[tchook.Hook]hookProgram
	rules    *ruleset.Ruleset
	cleared  []netip.Prefix // subnets that these rules leave alone, and that have no NAT state
	subnets  []netip.Prefix // as in the kernel's maps
	carried  []netip.Prefix // subnets whose packets have bypassed conntrack; nil while inactive

	firewall     *firewall      // judges tunnel packets by the same rules
	lookedUp     map[path]route // cached results of lookUp
	routeDevices map[int]bool   // the devices on which those results depend
	routesRead   time.Time      // when that cache last expired
	lookupTime   time.Duration  // how long the last findRoutes took

	// These fields are guarded by Shortcut.mu. Only the goroutine of Run writes devices, fdb and routes,
	// so it reads them without the lock.
	stale    stale
	changes  changes
	devices  devices
	fdb      map[overlay.MAC]int // the ports of the active addresses
	routes   map[path]route
	links    map[peer.Name]route
	networks networks                          // the last result of Config.Networks
	locals   map[overlay.MAC]program.Container // as in the kernel's maps
	remotes  map[overlay.MAC]program.Tunnel
	ports    int   // with the program
	tableErr error // why the kernel's maps may have wrong entries
	totals   totals
}

// totals caches the sums of the programs' counters.
type totals struct {
	sent, received overlay.Counter
	final          bool // no container has used the shortcut since the counters were read
}

// stale marks the cached state that must be read from the kernel again.
type stale struct{ rules, routes bool }

// known holds the devices and FDB entries that have not changed since they were read. Each pass reads
// whatever it needs and does not find here.
type known struct {
	bridge  netDevice
	ports   map[int]netDevice
	fdb     map[overlay.MAC]int
	guarded map[string]bool // see devices
}

// newEngine loads the programs. The caller must close the engine.
func newEngine(s *Shortcut) (*engine, error) {
	programs, err := program.Load()
	if err != nil {
		return nil, fmt.Errorf("load programs: %w", err)
	}
	rtnl, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		programs.Close()
		return nil, err
	}
	e := &engine{
		Shortcut: s, programs: programs, rtnl: rtnl, active: activeSet{}, attached: map[tchook.Hook]hookProgram{}, changes: newChanges(),
		locals: map[overlay.MAC]program.Container{}, remotes: map[overlay.MAC]program.Tunnel{},
	}
	e.decapsulatesGSO.Store(program.DecapsulatesGSO())
	return e, nil
}

// serve runs the programs until ctx is cancelled or they cannot be used any more.
func (s *Shortcut) serve(ctx context.Context) error {
	e, err := newEngine(s)
	if err != nil {
		return err
	}
	defer e.close()
	ctx, cancel := context.WithCancelCause(ctx)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer cancel(nil)
	if err := e.watch(ctx, cancel, &watchers); err != nil {
		return fmt.Errorf("watch the host: %w", err)
	}
	s.mu.Lock()
	s.kernel = e
	s.mu.Unlock()

	tick := time.NewTimer(checkInterval)
	defer tick.Stop()
	e.check()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
			e.check()
			tick.Reset(backoff.UntilTick(checkInterval))
		case done := <-s.refresh:
			e.invalidate(stale{rules: true, routes: true}) // notifications may still be on their way
			e.known = known{}
			e.check()
			close(done)
		case <-s.wake:
			e.update()
			// A routing daemon may change routes all the time, which must not keep a CPU busy.
			time.Sleep(min(settle+10*e.lookupTime, checkInterval/2))
		}
	}
}

func (e *engine) close() {
	e.mu.Lock()
	_ = e.programs.Disable() // the programs are detached next
	e.kernel = nil
	e.mu.Unlock()
	for _, h := range e.attached {
		_ = h.link.Close()
	}
	_ = e.rtnl.Close()
	e.programs.Close()
}

func (e *engine) inUse() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.reason == nil
}

// invalidate marks state for reading again. If that is the rules, it stops the shortcut at once.
func (e *engine) invalidate(s stale) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stale = stale{e.stale.rules || s.rules, e.stale.routes || s.routes}
	if s.rules {
		_ = e.programs.Disable() // writing to an array does not fail
	}
	// Routes and IPsec policies may change all the time. They do not matter to a host without
	// unencrypted tunnels, so such a host leaves them to the next periodic check.
	if s.rules || len(e.routes) > 0 {
		e.poke()
	}
}

// take clears a field of e.stale, and returns its previous value.
func (e *engine) take(field *bool) (was bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	was, *field = *field, false
	return was
}

func (e *engine) stateChanged() {
	e.changes.state = true
	e.syncTables()
}

func (e *engine) status() snapshot.Shortcut {
	// Listing the counters makes the kernel scan all buckets of a large map, even if the map is empty.
	// The totals cannot change while no container uses the shortcut.
	if !e.totals.final {
		e.totals.sent, e.totals.received = e.programs.Counts()
		e.totals.final = len(e.locals) == 0
	}
	return snapshot.Shortcut{Ports: e.ports, Sent: e.totals.sent, Received: e.totals.received}
}

func (e *engine) linkPath(name peer.Name) (path, reason string) { return e.links[name].describe() }

func (e *engine) linkCounts(name peer.Name) (sent, received overlay.Counter) {
	return e.programs.Direct(name)
}
