package dataplane

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A runner is a Plane as its router sees it. It is a type of its own, so that programs cannot call Run.
type runner Plane

// Switch implements [mesh.DataPlane].
func (r *runner) Switch() *vswitch.Switch { return r.sw }

// Run implements [mesh.DataPlane]. The parts outlive ctx, because Drain needs them.
func (r *runner) Run(ctx context.Context, runMesh func(context.Context) error) error {
	p := (*Plane)(r)
	if ctx.Err() != nil { // the kernel's state and the restart record stay as the previous run has left them
		p.release()
		return errors.Join(p.sw.Run(ctx), runMesh(ctx))
	}
	p.router.Resume()

	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	parts := group.New(running)

	for _, engine := range p.engines {
		parts.Service(nameOf(engine), engine.Run)
	}
	parts.Service("switch", p.sw.Run)
	parts.Task("host", p.host.run)
	parts.Task("multicast groups", func(ctx context.Context) error { return p.groups.follow(ctx, p.sw.Forwarder()) })
	parts.Task("join the mesh", p.failIfDuplicate)

	meshEnded := make(chan error, 1)
	go func() {
		meshEnded <- runMesh(parts.Context())
		stop() // it has failed, or the peer has left
	}()

	select {
	case <-ctx.Done():
		p.Drain(parts.Context())
		stop()
	case <-parts.Context().Done():
	}
	return errors.Join(parts.Wait(), <-meshEnded)
}

// nameOf returns the name of an engine in errors.
func nameOf(e Engine) string {
	if overlays := e.Overlays(); len(overlays) > 0 {
		return "overlay " + overlays[0].Name()
	}
	return fmt.Sprintf("%T", e)
}

// failIfDuplicate returns an error if this peer turns out to be a copy of another running peer.
func (p *Plane) failIfDuplicate(ctx context.Context) error {
	if err := p.router.WaitDuplicate(ctx); errors.Is(err, mesh.ErrNameTaken) {
		return fmt.Errorf("%w; change mesh.Config.Name, or delete this peer's state if it was copied from the other peer", err)
	}
	return nil
}

type drainState struct {
	once      sync.Once
	announced bool
}

// Drain prepares the data plane for a stop that loses no frames. It stops the maintenance of the host, and then
// calls [mesh.Router.PrepareRestart], which takes about a second at most. It reports whether it has told the other peers.
// It does not tell them if ctx is done already, or if the router has no mesh.Config.Store.
//
// Router.Run calls Drain when its context ends. Call it earlier only if your program still needs the mesh after its
// frames have stopped. Further calls return the result of the first call.
func (p *Plane) Drain(ctx context.Context) (announced bool) {
	p.drain.once.Do(func() {
		p.host.stop()
		p.drain.announced = ctx.Err() == nil && p.router.PrepareRestart(ctx)
	})
	return p.drain.announced
}

// A hostRunner runs a Host, which stops before the other parts because its tasks may use them.
type hostRunner struct {
	host    Host // nil for a relay
	wanted  context.Context
	cancel  context.CancelFunc
	running sync.Mutex // held by run
}

func newHostRunner(h Host) *hostRunner {
	r := &hostRunner{host: h}
	r.wanted, r.cancel = context.WithCancel(context.Background())
	return r
}

// run runs the host until ctx is done or stop is called.
func (r *hostRunner) run(ctx context.Context) error {
	r.running.Lock()
	defer r.running.Unlock()

	if r.host == nil {
		return nil
	}
	defer context.AfterFunc(ctx, r.cancel)()

	err := r.host.Run(r.wanted)
	switch {
	case err == nil && r.wanted.Err() == nil:
		return errors.New("ended unexpectedly")
	case errors.Is(err, lifecycle.ErrRunBefore):
		return fmt.Errorf("%w; the router runs the host, so do not call its Run yourself", err)
	}
	return err
}

// stop returns when the host does not run any more.
func (r *hostRunner) stop() {
	r.cancel()

	r.running.Lock()
	defer r.running.Unlock()
}
