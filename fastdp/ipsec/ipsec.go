package ipsec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/base/usedkeys"
)

// Defaults of [Config].
const (
	DefaultHold         = time.Minute // matches the hold time of flows in package fastdp
	DefaultGrace        = 10 * time.Second
	DefaultRekeyAfter   = time.Hour
	DefaultRekeyPackets = 1 << 32
	DefaultSweep        = 10 * time.Second
)

const (
	minRekeyV1 = time.Hour              // with Weave Net 2.8, which never deletes old associations: section 4.8
	sweepGap   = 100 * time.Millisecond // between sweeps that events cause
	watchRetry = time.Second            // after Kernel.Watch has failed
)

// ErrLost means that another program deleted the key of a tunnel to Weave Net 2.8. It wraps
// [fastdp.ErrNewConnection], because Weave Net announces its key only once per connection.
var ErrLost = fmt.Errorf("association deleted by another program: %w", fastdp.ErrNewConnection)

// Config configures a [Protector].
type Config struct {
	// Kernel provides access to the IPsec policies and associations. It is required, and must stay
	// open until Run has returned and every Protection is closed.
	Kernel Kernel
	// Hold is how long to keep state left by a closed tunnel or a previous run. Zero means
	// DefaultHold; a negative value removes the state immediately.
	Hold time.Duration
	// Grace is how long an old key stays valid after its replacement has carried packets. Zero
	// means DefaultGrace.
	Grace time.Duration
	// RekeyAfter is the age at which a key is replaced. 0 means DefaultRekeyAfter. With Weave Net 2.8 it is at least an hour.
	RekeyAfter time.Duration
	// RekeyPackets is the number of packets after which a key is replaced. The count is checked
	// during each sweep. Zero means DefaultRekeyPackets. With Weave Net 2.8, a key is kept for at
	// least an hour regardless.
	RekeyPackets uint64
	// Sweep is the interval between full comparisons of the kernel's state with the desired state.
	// Kernel events trigger additional comparisons. Zero means DefaultSweep.
	Sweep time.Duration
	// Trusted, if not nil, contains the remote addresses whose tunnels may be unencrypted. Guard removes a
	// previous run's unencrypted tunnels to other addresses, instead of keeping them for the hold time.
	// A [netip.Prefix] is one possible value.
	Trusted interface{ Contains(netip.Addr) bool }
	// Log receives repairs, and failures that are not returned to a caller. Nil discards them.
	Log *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Hold = cmp.Or(c.Hold, DefaultHold)
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	c.RekeyAfter = cmp.Or(c.RekeyAfter, DefaultRekeyAfter)
	c.RekeyPackets = cmp.Or(c.RekeyPackets, DefaultRekeyPackets)
	c.Sweep = cmp.Or(c.Sweep, DefaultSweep)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c
}

// Protector guards tunnel ports and encrypts tunnels. It implements [fastdp.Protector] and is safe
// for concurrent use. Guard, Protect and Allow take effect immediately. Run must be running for
// links to receive reports, and for held state to expire, keys to be rotated and damage to be
// repaired.
type Protector struct {
	cfg    Config
	native native // cfg.Kernel if it is native, or nil
	run    lifecycle.Run
	wake   chan struct{} // wakes Run; capacity 1

	sendKeys usedkeys.Set // the keys of recent outbound associations, of all tunnels

	mu           sync.Mutex // never held while send or report runs
	ports        map[uint16]bool
	policies     map[policyID]Policy // as they are in the kernel
	associations map[associationID]*association
	pairs        map[tuple]*pair
	due          []*Protection // with calls for Run to make
	lastReqID    uint32
	swept        time.Time // when the last sweep was
	sweepAt      time.Time // when the next sweep is due
	counters     counters
	observer     func([]uint16, []Selector) // may be nil
}

var (
	_ fastdp.EvictingProtector = (*Protector)(nil)
	_ fastdp.RenewingProtector = (*Protector)(nil)
)

// New returns a Protector. It does not change the kernel.
func New(cfg Config) (*Protector, error) {
	if cfg.Kernel == nil {
		return nil, errors.New("ipsec: Config.Kernel is required")
	}
	if cfg.Grace < 0 || cfg.RekeyAfter < 0 || cfg.Sweep < 0 {
		return nil, errors.New("ipsec: negative duration")
	}
	kernel, _ := cfg.Kernel.(native)
	return &Protector{
		cfg: cfg.withDefaults(), native: kernel, wake: make(chan struct{}, 1),
		ports: map[uint16]bool{}, policies: map[policyID]Policy{}, associations: map[associationID]*association{}, pairs: map[tuple]*pair{},
		lastReqID: rand.Uint32N(reqIDs), // makes collisions with another program in the namespace unlikely
	}, nil
}

// Guard blocks all packets on a tunnel port unless they belong to a protected or allowed tunnel,
// and adopts any state that a previous run left for the port. Call it before creating the tunnel
// device. Guard is idempotent. After an error, the port may be only partially blocked.
func (g *Protector) Guard(port uint16) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.kick()
	return g.guard(port)
}

func (g *Protector) guard(port uint16) error {
	if port == 0 {
		return errors.New("ipsec: guard: no port")
	}
	if g.ports[port] {
		return nil
	}
	for _, p := range blocks(port) {
		err := g.put(p)
		if errors.Is(err, errors.ErrUnsupported) && p.Src.Addr().Is6() {
			continue // a kernel without IPv6
		}
		if err != nil {
			return fmt.Errorf("ipsec: guard port %d: %w", port, err)
		}
	}
	if err := g.adopt(port, time.Now()); err != nil {
		return fmt.Errorf("ipsec: guard port %d: %w", port, err)
	}
	g.ports[port] = true
	g.notify()
	return nil
}

// blocks returns the policies that drop everything to a port.
func blocks(port uint16) (policies []Policy) {
	for _, all := range []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)} {
		for _, d := range []Direction{Out, In} {
			policies = append(policies, Policy{Selector: Selector{Src: all, Dst: all, Port: port}, Direction: d, Action: Block})
		}
	}
	return policies
}

// Run maintains the kernel's state until ctx is done, and returns nil after all of its goroutines
// have exited. It leaves the state in the kernel, so the port stays blocked and the next run can
// adopt the tunnels. Run may be called only once.
func (g *Protector) Run(ctx context.Context) error {
	if err := g.run.Begin(); err != nil {
		return fmt.Errorf("ipsec: %w", err)
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { g.watch(ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-g.wake:
		case <-timer.C:
		}
		next := g.step(time.Now())
		g.deliver()
		timer.Reset(next)
	}
}

// watch handles events of the kernel.
func (g *Protector) watch(ctx context.Context) {
	for {
		err := g.cfg.Kernel.Watch(ctx, g.changed)
		if ctx.Err() != nil {
			return
		}
		g.cfg.Log.Warn("ipsec: kernel events lost, resynchronizing", "err", err)
		g.changed(Event{All: true})
		if backoff.Sleep(ctx, watchRetry) != nil {
			return
		}
	}
}

// changed schedules an early sweep if an event concerns our state.
func (g *Protector) changed(e Event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !e.All && !g.ports[e.Port] && !g.uses(e.SPI) {
		return
	}
	if at := g.swept.Add(sweepGap); at.Before(g.sweepAt) {
		g.sweepAt = at
		g.kick()
	}
}

func (g *Protector) uses(spi uint32) bool {
	for id := range g.associations {
		if id.spi == spi {
			return true
		}
	}
	return false
}

// kick wakes Run.
func (g *Protector) kick() { chans.Wake(g.wake) }

// deliver calls back the links, without the lock.
func (g *Protector) deliver() {
	g.mu.Lock()
	due := g.due
	g.due = nil
	g.mu.Unlock()
	for _, t := range due {
		t.deliver()
	}
}

// put sets a policy unless the kernel has it.
func (g *Protector) put(p Policy) error {
	have, ok := g.policies[p.id()]
	if ok && have == p {
		return nil
	}
	if err := g.cfg.Kernel.PutPolicy(p); err != nil {
		return fmt.Errorf("%s %s %s: %w", p.Action, p.Direction, p.Dst, err)
	}
	g.policies[p.id()] = p
	if p.isPlain() != have.isPlain() {
		g.notify()
	}
	return nil
}

// drop deletes a policy. If that fails, a later sweep repeats it.
func (g *Protector) drop(p Policy) error {
	had := g.policies[p.id()]
	delete(g.policies, p.id())
	if had.isPlain() {
		g.notify()
	}
	return ignoreMissing(g.cfg.Kernel.DeletePolicy(p))
}

// add adds an association of a pair.
func (g *Protector) add(a *association) error {
	if err := g.cfg.Kernel.AddAssociation(a.Association); err != nil {
		return err
	}
	a.Key = Key{} // the kernel has it
	g.associations[a.id()] = a
	return nil
}

// remove deletes an association. If that fails, a later sweep repeats it.
func (g *Protector) remove(a *association) error {
	delete(g.associations, a.id())
	return ignoreMissing(g.cfg.Kernel.DeleteAssociation(a.Association))
}

// ignoreMissing returns nil for errors about state that does not exist.
func ignoreMissing(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}
