package shortcut

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf/link"

	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/internal/host/ruleset"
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
	attached map[int]link.Link // by device index
	rules    *ruleset.Ruleset
	cleared  []netip.Prefix // subnets that these rules leave alone, and that have no NAT state
	carried  []netip.Prefix // subnets whose packets have bypassed conntrack; nil while inactive

	firewall   *firewall      // judges tunnel packets by the same rules
	lookedUp   map[path]route // cached results of lookUp
	routesRead time.Time      // when that cache last expired
	lookupTime time.Duration  // how long the last findRoutes took

	// These fields are guarded by Shortcut.mu.
	stale      stale
	devices    devices
	refiltered map[int]bool        // the entries of devices.filtered that are outdated
	fdb        map[overlay.MAC]int // the ports of the addresses that the bridge has learned
	routes     map[path]route
	links      map[peer.Name]route
	networks   []netip.Prefix                    // the last result of Config.Networks
	locals     map[overlay.MAC]program.Container // as in the kernel's maps
	remotes    map[overlay.MAC]program.Tunnel
	ports      int   // with the program
	tableErr   error // why the kernel's maps may have wrong entries
}

// stale says what must be read from the kernel again.
type stale struct{ rules, devices, filters, fdb, routes bool }

// serve runs the programs until ctx is cancelled or they cannot be used any more.
func (s *Shortcut) serve(ctx context.Context) error {
	programs, err := program.Load()
	if err != nil {
		return fmt.Errorf("load programs: %w", err)
	}
	defer programs.Close()
	e := &engine{
		Shortcut: s, programs: programs, stale: stale{true, true, true, true, true}, refiltered: map[int]bool{},
		attached: map[int]link.Link{}, fdb: map[overlay.MAC]int{},
		locals: map[overlay.MAC]program.Container{}, remotes: map[overlay.MAC]program.Tunnel{},
	}
	e.decapsulatesGSO.Store(program.DecapsulatesGSO())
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
	defer e.close()

	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	e.check()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
			e.check()
		case done := <-s.refresh:
			e.invalidate(stale{rules: true, devices: true, filters: true, routes: true}) // notifications may still be on their way
			e.check()
			close(done)
		case <-s.wake:
			if e.active() {
				e.checkWith(e.follow)
			}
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
	for _, l := range e.attached {
		_ = l.Close()
	}
}

func (e *engine) active() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.reason == nil
}

// invalidate marks state for reading again. If that is the rules, it stops the shortcut at once.
func (e *engine) invalidate(s stale) {
	e.mu.Lock()
	defer e.mu.Unlock()
	old := e.stale
	e.stale = stale{old.rules || s.rules, old.devices || s.devices, old.filters || s.filters, old.fdb || s.fdb, old.routes || s.routes}
	if s.rules {
		_ = e.programs.Disable() // writing to an array does not fail
	}
	// Routes and IPsec policies may change all the time. They do not matter to a host without
	// unencrypted tunnels, so such a host leaves them to the next periodic check.
	if s != (stale{routes: true}) || len(e.routes) > 0 {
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

func (e *engine) status() Status {
	sent, received := e.programs.Counts()
	return Status{Ports: e.ports, Sent: sent, Received: received}
}

func (e *engine) linkPath(name peer.Name) (path, reason string) { return e.links[name].describe() }

func (e *engine) linkCounts(name peer.Name) (sent, received overlay.Counter) {
	return e.programs.Direct(name)
}
