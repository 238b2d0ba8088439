package vswitch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/fdb"
	"github.com/overweave/overweave/mesh/vswitch/internal/multicast"
	"github.com/overweave/overweave/mesh/vswitch/internal/neighbour"
)

const expireInterval = time.Minute

// SwitchConfig configures a Switch.
type SwitchConfig struct {
	// Self is the name of this peer. Required.
	Self peer.Name
	// Overlays lists the available overlays in order of preference. At least one is required. If
	// both "fastdp" and "sleeve" are present, "fastdp" must come first, because Weave Net 2.8
	// numbers them in that order.
	Overlays []overlay.Overlay
	// Port connects the local containers. If it is nil, the peer only relays. [Switch.Run] closes
	// it.
	Port overlay.Port
	// Announce sends the local multicast memberships to the other peers, which pass them to
	// [Forwarder.SetMemberships]. It is called at most five times a second, and must neither block
	// nor modify the lists of groups. If it is nil, snooping is off and this peer receives all groups.
	// See [Memberships].
	Announce func(Memberships)
	// NoSnooping turns IGMP and MLD snooping off. The switch sends no queries and floods all multicast
	// frames and ARP requests. If Announce is set, it also asks the other peers for all groups, which
	// replaces the memberships that an earlier run of this peer announced.
	NoSnooping bool
	// Forwarder makes the switch's forwarding decisions, and is shared with a kernel datapath. If
	// it is nil, the switch creates its own.
	Forwarder *Forwarder
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

// Switch is the Ethernet switch of one peer. It has a port to the local containers on one side, and
// links to its neighbours on the other. It is safe for concurrent use.
type Switch struct {
	self      peer.Name
	names     []string
	overlays  map[string]overlay.Overlay
	loops     []overlay.LoopingOverlay
	port      overlay.SegmentedPort // nil if the peer only relays
	requeuer  overlay.RequeuingPort // nil unless the port supports it
	forwarder *Forwarder
	announce  func(Memberships) // nil if snooping is off
	log       *slog.Logger

	run     lifecycle.Run
	failure atomic.Pointer[error] // the error that Run returned
	drops   [numDropReasons]atomic.Uint64
	portErr atomic.Uint64
	observe atomic.Pointer[func(*overlay.Frame, Decision)] // set by Observe

	limit    portLimit
	restart  restartState
	requests neighbour.Recent
	scratch  sync.Pool // of *batch
}

func (c *SwitchConfig) check() error {
	switch {
	case !c.Self.IsValid():
		return fmt.Errorf("SwitchConfig.Self is required: %w", peer.ErrInvalidName)
	case len(c.Overlays) == 0:
		return errors.New("SwitchConfig.Overlays is required")
	case slices.Contains(c.Overlays, nil):
		return errors.New("SwitchConfig.Overlays contains nil")
	case c.Forwarder != nil && c.Forwarder.Self() != c.Self:
		return fmt.Errorf("SwitchConfig.Forwarder belongs to %s, not to %s", c.Forwarder.Self(), c.Self)
	}

	for _, o := range c.Overlays {
		if kernel, ok := o.(DatapathOverlay); ok && kernel.Forwarder() != c.Forwarder {
			return fmt.Errorf("overlay %s has another Forwarder, so the kernel could not forward frames; "+
				"give the datapath and the switch the same Forwarder, such as dataplane.Setup.Forwarder", o.Name())
		}
	}
	return nil
}

// NewSwitch validates c and returns a Switch. It starts no goroutines.
func NewSwitch(c SwitchConfig) (*Switch, error) {
	if err := c.check(); err != nil {
		return nil, fmt.Errorf("overlay: switch: %w", err)
	}
	s := &Switch{
		self: c.Self, port: asSegmented(c.Port), forwarder: c.Forwarder, announce: c.Announce, log: c.Log,
		overlays: map[string]overlay.Overlay{}, restart: restartState{wake: make(chan struct{}, 1)},
	}
	for _, o := range c.Overlays {
		name := o.Name()
		if _, twice := s.overlays[name]; twice || name == "" || strings.ContainsAny(name, " \t\n") {
			return nil, fmt.Errorf("overlay: switch: invalid or duplicate overlay name %q", name)
		}
		s.names, s.overlays[name] = append(s.names, name), o
		if l, ok := o.(overlay.LoopingOverlay); ok {
			s.loops = append(s.loops, l)
		}
	}
	if fast := slices.Index(s.names, "fastdp"); fast >= 0 && slices.Contains(s.names[:fast], legacyOverlay) {
		return nil, errors.New("overlay: switch: fastdp must come before sleeve")
	}
	if s.forwarder == nil {
		s.forwarder = NewForwarder(c.Self)
	}
	if c.NoSnooping {
		s.forwarder.snooper.Disable()
		s.forwarder.floodRequests.Store(true)
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.limit.read(s.port)
	s.requeuer, _ = c.Port.(overlay.RequeuingPort)
	s.scratch.New = func() any { return new(batch) }
	s.forwarder.floods.SetSender(s.floodUpcall)
	s.forwarder.retained.sw.Store(s)
	return s, nil
}

// Offer returns the names of the switch's overlays, as the value for [FeatureKey] in the handshake.
func (s *Switch) Offer() string { return strings.Join(s.names, " ") }

// CheckPort returns an error if an overlay would be unreachable when the mesh listens on the given
// TCP port. See [overlay.PortedOverlay].
func (s *Switch) CheckPort(mesh uint16) error {
	for _, name := range s.names {
		if o, ok := s.overlays[name].(overlay.PortedOverlay); ok && o.MeshPort() != 0 && o.MeshPort() != mesh {
			return fmt.Errorf("overlay %s needs the mesh to listen on TCP port %d, not %d: peers that connect to this one cannot reach it; "+
				"take the port from Router.Local",
				name, o.MeshPort(), mesh)
		}
	}
	return nil
}

// CheckEncryption returns an error if an overlay is unsafe in a mesh with a password, because it listens
// for frames that are not authenticated. A mesh.Router refuses such a switch.
func (s *Switch) CheckEncryption() error {
	for _, name := range s.names {
		if o, ok := s.overlays[name].(overlay.GuardedOverlay); ok {
			if err := o.Unguarded(); err != nil {
				return fmt.Errorf("overlay %s is unsafe although the mesh has a password: %w", name, err)
			}
		}
	}
	return nil
}

// Forwarder returns the Forwarder of the switch.
func (s *Switch) Forwarder() *Forwarder { return s.forwarder }

// Run forwards frames from the port until ctx is done or the port fails. It also expires FDB
// entries and sends membership queries. Frames from links are forwarded by the overlays' own
// goroutines, whether or not Run is running. Run closes the port before it returns, and returns nil
// if ctx is done. It may be called only once.
func (s *Switch) Run(ctx context.Context) error {
	if err := s.run.Begin(); err != nil {
		return fmt.Errorf("overlay: switch: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	queues := queueReaders(s.port)
	failed := make(chan error, len(queues))
	var wg sync.WaitGroup
	var write func([]byte)
	if s.port != nil {
		write = func(frame []byte) { s.write(overlay.Frame{Data: frame}) }
		wg.Go(s.forwarder.fdb.StartMobility(ctx, fdb.Port{Write: write, Replay: s.replayMoved, Looped: s.looped}))
		wg.Go(func() { s.replayRequests(ctx) })
		s.restart.holdsFloods.Store(s.forwarder.tables.Load().AnyWaiting())
		wg.Go(func() { s.releaseWaiting(ctx) })
	}
	for _, read := range queues {
		wg.Go(func() { failed <- s.readPort(read) })
	}
	if s.announce != nil {
		wg.Go(func() {
			s.forwarder.snooper.Run(ctx, write, func(m multicast.Memberships) { s.announce(exportMemberships(m)) })
		})
	}
	err := s.expireUntil(ctx, failed)
	cancel()
	if s.port != nil {
		_ = s.port.Close()
	}
	wg.Wait()
	if err != nil {
		s.failure.Store(&err)
		s.log.Error("switch stopped", "err", err)
	}
	return err
}

// expireUntil expires FDB entries until ctx is done or the port fails.
func (s *Switch) expireUntil(ctx context.Context, failed <-chan error) error {
	tick := time.NewTicker(expireInterval)
	defer tick.Stop()
	for {
		select {
		case now := <-tick.C:
			s.forwarder.Expire(now)
			s.limit.read(s.port)
		case err := <-failed:
			if !s.restart.draining.Load() {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// replayMoved forwards a frame that has waited for its source address to move to this host.
func (s *Switch) replayMoved(frame []byte) {
	var b batch // not captured, because a kernel datapath has not sent the frame
	now := time.Now()
	s.apply(&b, s.forwarder.Resolve(now, s.self, frame, s.forwarder.CapturedFrame(now, frame)), &overlay.Frame{Data: frame})
	s.flush(&b)
}

func (s *Switch) looped(dropped int, warn bool) {
	s.drops[DropForeign].Add(uint64(dropped))
	if warn {
		s.log.Warn("Ethernet loop detected; dropping frames that return to this host", "port", s.port.Name())
	}
}

// replayRequests floods the recent ARP requests and neighbour solicitations when peers become reachable.
func (s *Switch) replayRequests(ctx context.Context) {
	s.requests.Replay(ctx, s.forwarder.watchRoutes, s.forwarder.Routes, func(frame []byte) {
		if at, _ := s.forwarder.Station(overlay.MAC(frame[6:12])); at == s.self { // the sender has not moved away
			b := batch{captured: true}
			s.apply(&b, s.forwarder.resolveAgain(time.Now(), frame), &overlay.Frame{Data: frame})
			s.flush(&b)
		}
	})
}

// readPort forwards frames from a queue of the port until the port fails or is closed.
func (s *Switch) readPort(read func() ([]overlay.Frame, error)) error {
	s.restart.forwards.RLock()
	defer s.restart.forwards.RUnlock()
	b := &batch{captured: true, fromPort: true}
	for {
		frames, err := read()
		if err != nil {
			return fmt.Errorf("overlay: port %s: %w", s.port.Name(), err)
		}
		now := time.Now()
		for i := range frames {
			f := &frames[i]
			s.requests.Add(now, f.Data)
			if d := s.forwarder.CapturedFrame(now, f.Data); d.Drop != DropForeign || !s.forwarder.Defer(now, *f) {
				s.apply(b, s.forwarder.Resolve(now, s.self, f.Data, d), f)
			}
		}
		s.flush(b)
	}
}

// forward forwards frames that were received over the link to a peer. flood is false if that link is not
// in the broadcast trees, in which case the frames are not flooded onwards.
func (s *Switch) forward(from peer.Name, frames []overlay.Frame, flood bool) {
	b := s.scratch.Get().(*batch)
	now := time.Now()
	for i := range frames {
		f := &frames[i]
		d := s.forwarder.ReceivedFrame(now, f.Src, f.Dst, f.Data)
		if len(d.Flood) > 0 && (!flood || s.forwarder.isDownstream(from, f.Src)) {
			d.Flood = nil
		}
		s.apply(b, s.forwarder.Resolve(now, f.Src, f.Data, d), f)
	}
	s.flush(b)
	s.scratch.Put(b)
}

// Observe calls f with every frame that the switch forwards or drops, and with its decision, until
// stop is called; a call may still be in progress then. It replaces any previous observer. f is
// called concurrently, delays forwarding while it runs, and must not retain the frame. Frames that
// the kernel forwards are not observed. Without an observer there is no overhead.
func (s *Switch) Observe(f func(*overlay.Frame, Decision)) (stop func()) {
	s.observe.Store(&f)
	return func() { s.observe.CompareAndSwap(&f, nil) }
}

func (s *Switch) apply(b *batch, d Decision, f *overlay.Frame) {
	for _, o := range s.loops {
		if d.Drop == DropNone && o.Loops(f.Data) {
			d = Decision{Drop: dropLoop}
		}
	}
	if d.Hop == 0 && !d.Local && s.hold(d, f) {
		return
	}
	if observe := s.observe.Load(); observe != nil {
		(*observe)(f, d)
	}
	if d.Drop != DropNone {
		s.drops[d.Drop].Add(1)
		return
	}
	if d.Local && s.limit.exceeded(f) {
		s.addOversized(b, f)
	} else if d.Local {
		b.local = append(b.local, *f)
	}
	if d.Hop != 0 {
		out := overlay.Frame{Data: f.Data, Src: d.Source, Dst: d.Dst, Hops: f.Hops, Segments: f.Segments}
		if d.Source == s.self {
			s.addOwn(b, out)
		} else {
			b.links.Add(s.forwarder.tables.Load().Link(d.Hop, d.Source, d.Dst), out)
		}
	}
	if len(d.Flood) > 0 && d.Source == s.self && overlay.MAC(f.Data).IsGroup() {
		s.forwarder.NoteSent(overlay.MAC(f.Data), 1)
	}
	if len(d.Flood) > 0 {
		s.addFlooded(b, d, f)
	}
}
