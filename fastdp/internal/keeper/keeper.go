// Package keeper runs package retain for a datapath. It feeds in the changes of the mesh, sends the echo
// frames, and tells the back end when its retained tunnels have changed. It makes no decisions.
package keeper

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// maxPendingEchoes limits the received echo frames that wait to be handled. Further frames are dropped.
	maxPendingEchoes = 1024

	// pausePerRecord paces the updates, each of which looks at all records for a few microseconds. When
	// hundreds of tunnels are tested at once, one update then handles many echoes.
	pausePerRecord = 20 * time.Microsecond
)

// Config configures a Keeper.
type Config struct {
	Hold time.Duration // how long a tunnel outlives its link

	// HostExists is as in fastdp.Config, and is called once per Sweep. Renewed is then called for each host
	// whose hold time has started again. Both are optional.
	HostExists func(netip.Addr) bool
	Renewed    func(netip.Addr)
	Sweep      time.Duration
}

// A Backend executes the choices of the tables of paths in the kernel.
type Backend interface {
	// Relays reports whether the kernel sends frames to relays by itself.
	Relays() bool

	Changed(vswitch.Change)
	Send(*translate.Tunnel, []translate.Packet) error
}

// A Keeper maintains [translate.Translator.Retained]. It is safe for concurrent use.
type Keeper struct {
	cfg        Config
	translator *translate.Translator
	backend    Backend
	changed    chan struct{} // a link or a route has changed
	received   chan [echo.FrameLen]byte

	mu  sync.Mutex
	set *retain.Set
}

// New returns a Keeper. It starts nothing.
func New(t *translate.Translator, b Backend, c Config) *Keeper {
	t.Forwarder.Hooks().Retained.Attach(t)
	return &Keeper{
		cfg: c, translator: t, backend: b, set: retain.NewSet(t.Forwarder.Self(), c.Hold),
		changed: make(chan struct{}, 1), received: make(chan [echo.FrameLen]byte, maxPendingEchoes),
	}
}

// LinkChanged reports that a tunnel has been added, removed or changed. It does not block.
func (k *Keeper) LinkChanged() { chans.Wake(k.changed) }

// Adopt takes over the tunnels of a previous run. They are retained when it returns.
func (k *Keeper) Adopt(found []retain.Remnant) {
	k.update(func(now time.Time) {
		k.set.Adopt(found, now)
		k.set.Observe(k.mesh(), now)
	})
	k.LinkChanged() // Run has new deadlines
}

// Heard records that the kernel has received frames through a tunnel from an address.
func (k *Keeper) Heard(from netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.set.Heard(from, time.Now())
}

// Echoed takes a frame with an echo address that the kernel has not reflected. It does not block, and does
// not retain the frame.
func (k *Keeper) Echoed(frame []byte) {
	if _, ok := echo.ReflectedBy(frame); !ok {
		return
	}

	select {
	case k.received <- [echo.FrameLen]byte(frame):
	default:
	}
}

// Run maintains the retained tunnels until ctx is done. They then stay as they are.
func (k *Keeper) Run(ctx context.Context) {
	defer k.translator.Forwarder.Watch(func(c vswitch.Change) {
		if c == (vswitch.Change{}) {
			k.LinkChanged()
		}
	})()
	k.LinkChanged()

	sweep := time.Tick(k.cfg.Sweep)
	var due <-chan time.Time
	for {
		var next time.Time
		select {
		case <-ctx.Done():
			return
		case <-k.changed:
			next = k.update(func(now time.Time) { k.set.Observe(k.mesh(), now) })
		case frame := <-k.received:
			next = k.update(func(now time.Time) { k.set.Echoed(frame[:], now) })
		case <-due:
			next = k.update(func(time.Time) {})
		case <-sweep:
			k.renew()
			continue
		}

		due = nil
		if !next.IsZero() {
			due = time.After(time.Until(next))
		}

		records := len(k.translator.Retained.Load().Tunnels)
		_ = backoff.Sleep(ctx, time.Duration(records)*pausePerRecord) // the select notices the end of ctx
	}
}

// Clear withdraws all entries from the tables of paths. Call it after Run and the back end have returned.
func (k *Keeper) Clear() { k.publish(new(retain.Snapshot)) }

// renew only postpones deadlines, so it needs no update.
func (k *Keeper) renew() {
	exists := k.cfg.HostExists
	if exists == nil {
		exists = func(netip.Addr) bool { return false }
	}

	k.mu.Lock()
	renewed := k.set.Renew(exists, time.Now())
	k.mu.Unlock()

	if k.cfg.Renewed == nil {
		return
	}
	for _, addr := range renewed {
		k.cfg.Renewed(addr)
	}
}

// update applies an event to the set, carries out the consequences, and returns the next deadline.
func (k *Keeper) update(event func(now time.Time)) (next time.Time) {
	k.mu.Lock()
	now := time.Now()
	event(now)
	k.takeEchoes(now)
	echoes, next := k.set.Tick(now)
	k.publish(k.set.Snapshot())
	k.mu.Unlock()

	for _, e := range echoes {
		tunnel := &translate.Tunnel{Outer: translate.OuterOf(e.Endpoints), UDP: e.Port}
		packet := translate.Packet{VNI: translate.NewVNI(e.From, e.To), Frame: e.Frame}
		_ = k.backend.Send(tunnel, []translate.Packet{packet}) // the echo then counts as lost
	}
	return next
}

// takeEchoes passes all waiting echo frames to the set, so that they do not count as lost. The caller holds mu.
func (k *Keeper) takeEchoes(now time.Time) {
	for range len(k.received) {
		select {
		case frame := <-k.received:
			k.set.Echoed(frame[:], now)
		default: // Run has taken it
		}
	}
}

// publish replaces the snapshot that the back end and the tables of paths read.
func (k *Keeper) publish(after *retain.Snapshot) {
	before := k.translator.Retained.Swap(after)
	if before == after {
		return
	}
	k.translator.Forwarder.Hooks().Retained.Changed()

	for _, t := range before.Tunnels {
		if _, stays := after.Entry(t.Peer); !stays && !t.Replaced && t.Peer != 0 {
			k.translator.Forwarder.Hooks().Retained.Release(t.Peer)
		}
	}

	if k.affectsKernel(before, after) {
		k.backend.Changed(vswitch.Change{})
	}
}

// affectsKernel reports whether the back end has to look at all its flows again. Most records of a large mesh
// come and go without having been used.
func (k *Keeper) affectsKernel(before, after *retain.Snapshot) bool {
	if !maps.Equal(before.Reflectors, after.Reflectors) || !maps.Equal(before.Endpoints, after.Endpoints) {
		return true
	}

	effect := func(t retain.Status) retained.Use { return max(k.translator.Choose(t), retained.Standby) }
	for key, was := range before.Tunnels {
		is, exists := after.Tunnels[key]
		switch {
		case is == was:
		case !exists && (!after.IDs[key.To] || effect(was) > retained.Standby):
			return true
		case exists && effect(is) != effect(was):
			return true
		case exists && is.Replaced && !was.Replaced && is.Linked && !is.Entry.Blind:
			// The frames have to forget the tunnel now, because its record may return for a frozen daemon.
			return true
		}
	}
	return false
}
