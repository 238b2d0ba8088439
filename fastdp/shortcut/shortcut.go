package shortcut

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures a [Shortcut].
type Config struct {
	// Subnets returns the subnets of the containers on this host. It is called every second, and
	// may return duplicates. Required.
	Subnets func() []netip.Prefix
	// Networks, if not nil, returns the IPv4 subnets of the named networks that have members on this host;
	// see hostnet.Config.Networks. It is called every second while a container uses the shortcut. The
	// frames of other members take the bridge.
	Networks func() []netip.Prefix
	// UseIPStack sends all tunnel packets through the host's IP stack. By default they bypass the
	// stack if no rule or setting there would affect them. UseIPStack cannot be combined with
	// Encapsulate or Decapsulate.
	UseIPStack bool
	// Encapsulate makes sent tunnel packets bypass the IP stack, regardless of the host's firewall and
	// IPsec policies, and leaves received packets to the stack. Links over IPv6, and all links of a
	// datapath with a Protector, keep using the VXLAN device.
	Encapsulate bool
	// Decapsulate implies Encapsulate, and makes the received packets of the same links bypass the
	// IP stack and the firewall too.
	Decapsulate bool
	// Veto, if not nil, is called every second. While it returns an error, all frames take the
	// bridge. Use it if you depend on netfilter in a way that no rule shows, such as reading conntrack.
	Veto func() error
	// Skip, if not nil, reports whether the frames of one port must take the bridge. It is called before a port gets
	// the shortcut, and after [Shortcut.Refresh].
	Skip func(port string) bool
	// Log receives a message when the shortcut starts or stops carrying frames. Nil discards it.
	Log *slog.Logger
}

// Shortcut implements [fastdp.Shortcut]. It is safe for concurrent use.
type Shortcut struct {
	cfg     Config
	run     lifecycle.Run
	wake    chan struct{}
	refresh chan chan struct{} // requests for a check; Run closes each when it is done
	stopped chan struct{}      // closed when Run no longer serves requests

	mu     sync.Mutex
	state  fastdp.BridgeState
	kernel kernel // nil unless the programs are loaded
	reason error  // nil while the shortcut is active
}

// kernel is the part of a Shortcut that exists only on Linux. The caller holds Shortcut.mu.
type kernel interface {
	stateChanged()
	status() snapshot.Shortcut
	linkPath(peer.Name) (path, reason string)
	linkCounts(peer.Name) (sent, received overlay.Counter)
}

var (
	_ fastdp.DecapsulatingShortcut = (*Shortcut)(nil)
	_ fastdp.ExplainingShortcut    = (*Shortcut)(nil)
)

// New returns a Shortcut. It does not touch the kernel.
func New(c Config) (*Shortcut, error) {
	if c.Subnets == nil {
		return nil, errors.New("shortcut: Config.Subnets is required")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	c.Encapsulate = c.Encapsulate || c.Decapsulate
	if c.UseIPStack && c.Encapsulate {
		return nil, errors.New("shortcut: Config.UseIPStack cannot be combined with Encapsulate or Decapsulate")
	}
	return &Shortcut{
		cfg: c, wake: make(chan struct{}, 1), refresh: make(chan chan struct{}), stopped: make(chan struct{}),
		reason: lifecycle.ErrNotRun,
	}, nil
}

// Run maintains the programs in the calling thread's network namespace until ctx is cancelled, and
// then detaches them. If the kernel refuses the programs, Run reports that in [snapshot.Shortcut] and waits for
// ctx, because the bridge still works. It returns an error only if it is called twice.
func (s *Shortcut) Run(ctx context.Context) error {
	if err := s.run.Begin(); err != nil {
		return fmt.Errorf("shortcut: %w", err)
	}
	err := s.serve(ctx)
	close(s.stopped)
	s.mu.Lock()
	if ctx.Err() != nil {
		s.reason = errors.New("stopped")
	} else {
		s.setReason(err)
	}
	s.mu.Unlock()
	<-ctx.Done()
	return nil
}

// setReason records why the shortcut is not active, or that it is. The caller holds mu.
func (s *Shortcut) setReason(err error) {
	switch {
	case err == nil && s.reason != nil:
		s.cfg.Log.Info("eBPF shortcut in use")
	case err != nil && (s.reason == nil || s.reason.Error() != err.Error()):
		s.cfg.Log.Info("eBPF shortcut not in use", "reason", err)
	}
	s.reason = err
}

// Refresh checks the host's rules and captures, and returns when the result has taken effect or ctx
// is cancelled. Call it after adding a rule or opening a capture that must not miss a packet.
func (s *Shortcut) Refresh(ctx context.Context) {
	if s.run.Check() != nil {
		return
	}
	done := make(chan struct{})
	select {
	case s.refresh <- done:
	case <-s.stopped:
		return
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// Update implements [fastdp.Shortcut]. Entries that are gone or have changed are updated in the
// kernel before it returns.
func (s *Shortcut) Update(state fastdp.BridgeState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = state
	if s.kernel != nil {
		s.kernel.stateChanged()
	}
	s.poke()
}

func (s *Shortcut) poke() { chans.Wake(s.wake) }

// Link implements [fastdp.Shortcut].
func (s *Shortcut) Link(neighbour peer.Name) (path string, sent overlay.Counter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kernel == nil {
		return "", sent
	}
	if s.reason == nil {
		path, _ = s.kernel.linkPath(neighbour)
	}
	sent, _ = s.kernel.linkCounts(neighbour)
	return path, sent
}

// LinkReason implements [fastdp.ExplainingShortcut]. It returns the first rule or setting that
// forces a neighbour's tunnel packets through the host's IP stack. The result is "" if nothing
// does, or if the shortcut is not active; see [snapshot.Shortcut] for that case.
func (s *Shortcut) LinkReason(neighbour peer.Name) (reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kernel != nil && s.reason == nil {
		_, reason = s.kernel.linkPath(neighbour)
	}
	return reason
}

// Decapsulated implements [fastdp.DecapsulatingShortcut]. It returns the running total of the
// frames from a neighbour that have bypassed the tunnel device.
func (s *Shortcut) Decapsulated(neighbour peer.Name) (received overlay.Counter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kernel != nil {
		_, received = s.kernel.linkCounts(neighbour)
	}
	return received
}

// Status returns the current state of the shortcut.
func (s *Shortcut) Status() (st snapshot.Shortcut) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kernel != nil {
		st = s.kernel.status()
	}
	if st.Active = s.reason == nil; !st.Active {
		st.Reason = s.reason.Error()
	}
	return st
}
