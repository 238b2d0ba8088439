package mesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
)

// Run takes part in the mesh until ctx is done or [Router.Leave] is called. It may be called only
// once, and returns nil immediately if Leave was called first. It opens the listener before it dials
// any peer; if the port is in use, the error wraps [syscall.EADDRINUSE].
//
// Run also runs the router's [DataPlane], and fails if that fails.
//
// When Run returns, all connections are closed and all of the router's goroutines have exited. It
// waits up to ten seconds for receivers that are still in a call. If a receiver stays blocked, the
// error wraps [ErrReceiver] and names the channel, whose goroutine exits when the call returns. Run
// also waits until [Config.Store] has saved the last changes.
func (r *Router) Run(ctx context.Context) error {
	if r.running.Swap(true) {
		return fmt.Errorf("mesh: %w", lifecycle.ErrRunBefore)
	}

	var plane DataPlane
	<-r.loop.Do(func() { plane = r.plane })
	if plane == nil {
		return r.runMesh(ctx)
	}

	err := plane.Run(ctx, r.runMesh)
	r.setResult(err)
	return err
}

// runMesh is Run without the data plane.
func (r *Router) runMesh(ctx context.Context) error {
	serving, stop := context.WithCancel(ctx)
	defer stop()
	var left bool
	<-r.loop.Do(func() { r.stop, left = stop, r.left })
	if left {
		return nil
	}
	defer r.changed.Notify()
	defer r.runStreams(serving)()
	defer r.presence.start(ctx)()
	listener, err := r.listen(ctx)
	if err != nil {
		r.cfg.Log.Error("mesh not started", "err", err)
		r.setResult(err)
		close(r.stopped)
		return err
	}
	finishRecords := r.keepRecords(serving)
	r.serve(serving, listener, ctx.Err)
	if cause := context.Cause(ctx); r.sw() != nil && !errors.Is(cause, context.Canceled) {
		r.setResult(cause) // the data plane has failed, and the calls that wait for the router are about to ask why
	}
	close(r.stopped)
	r.changed.Notify()
	finishRecords()
	err = r.awaitReceivers()
	r.setResult(err)
	return err
}

// stopUnused stops a router whose Run has not been called. It must be called on the loop.
func (r *Router) stopUnused() {
	if r.cfg.Listener != nil {
		_ = r.cfg.Listener.Close()
	}
	r.streams.Close(ErrClosed)
	close(r.stopped)
	r.changed.Notify()
}

// listen opens the listener. It returns nil if the router is not configured to listen.
func (r *Router) listen(ctx context.Context) (net.Listener, error) {
	if !r.cfg.Listen.IsValid() {
		return nil, nil
	}
	listener := r.cfg.Listener
	if listener == nil {
		var err error
		if listener, err = r.cfg.Network.Listen(ctx, r.cfg.Listen); err != nil {
			return nil, fmt.Errorf("mesh: listen: %w", err)
		}
	}
	if tcp, ok := listener.(*net.TCPListener); ok {
		raw, err := tcp.SyscallConn()
		if err == nil {
			err = transport.ClampMSS(raw)
		}
		if err != nil {
			r.cfg.Log.Debug("cannot limit the TCP segment size of inbound connections", "err", err)
		}
	}
	addr := transport.AddrPortOf(listener.Addr())
	r.addr.Store(&addr)
	if err := r.checkPort(); err != nil {
		r.cfg.Log.Warn("data plane on another port", "err", err)
	}
	return listener, nil
}

// checkPort returns an error if the data plane needs the mesh to listen on a different port.
func (r *Router) checkPort() error {
	addr := r.Addr()
	if r.sw() == nil || !addr.IsValid() {
		return nil
	}
	return r.sw().CheckPort(addr.Port())
}

// serve runs the loop, the channels and the connections until ctx is done. listener may be nil.
//
// parentErr is the Err method of the context of Run. That context may also stop the data plane or other
// routers, which then close connections before the cancellation has propagated to ctx.
func (r *Router) serve(ctx context.Context, listener net.Listener, parentErr func() error) {
	connCtx, withdraw := context.WithCancelCause(ctx)
	defer withdraw(nil)
	r.names.withdraw = withdraw
	<-r.loop.Do(func() {
		r.topo.SetOwn(func(own *topology.Entry) {
			own.Version-- // nobody has seen the entry yet
			if !r.cfg.NoDeltas {
				own.Port, own.Details = r.publicAddr().Port(), r.routing.members.details()
			}
		})
		r.startedAt = time.Now()
		r.routing.refresh()
		r.channels.start(ctx)
		r.closing = func() bool { return parentErr() != nil || connCtx.Err() != nil }
		r.planner.Start(connCtx, func(t dial.Target) { r.workers.Go(func() { r.connector.dial(connCtx, t, 0) }) })
		r.routing.dial = func(t dial.Target) { r.connector.dial(connCtx, t, 0) }
		r.keys.encrypt = func(n *neighbour) { r.connector.dial(connCtx, dial.Replacement(n.Remote), n.Session.ConnUID) }
		r.connector.health.replace = func(n *neighbour) { r.connector.replace(connCtx, n) }
	})
	// The loop outlives ctx, so that it keeps the view up to date while the connections close.
	loopCtx, stopLoop := context.WithCancel(context.Background())
	var looping, accepting sync.WaitGroup
	looping.Go(func() { r.loop.Run(loopCtx, r.tasks()...) })
	if listener != nil {
		accepting.Go(func() {
			r.gate.Serve(ctx, listener, r.cfg.Log, &r.workers, func(c net.Conn, done func()) {
				r.connector.accept(connCtx, c, done)
			})
		})
	}
	<-ctx.Done()
	if listener != nil {
		_ = listener.Close()
	}
	accepting.Wait()
	r.workers.Close()
	stopLoop()
	looping.Wait()
}

// tasks returns the loop's tasks. Each task comes after the tasks whose results it uses.
func (r *Router) tasks() []*loop.Task {
	antiEntropy, rounds := &loop.Task{}, 0
	antiEntropy.Run = func(now time.Time) {
		antiEntropy.Schedule(now.Add(r.cfg.GossipInterval))
		r.channels.antiEntropy()
		r.connector.dispatcher.surrogates.expire(now)
		r.forwardEarly() // frees those that no change of the routes has released
		r.tree.AntiEntropy()

		rounds++
		if rounds%leafRounds == 0 {
			r.routing.reconcileUplinks(now)
		}
	}

	// Hosts that were started together must not all send their digests to a slow host in the same moment.
	antiEntropy.Schedule(time.Now().Add(r.cfg.GossipInterval - rand.N(r.cfg.GossipInterval/2+1)))

	if r.cfg.Leaf && r.sw() != nil {
		r.routing.uplink.checking.Schedule(time.Now())
	}

	return slices.Concat(
		[]*loop.Task{r.routing.members.task(), &r.routing.advertising, &r.routing.collecting, &r.routing.refreshing, &r.routing.repeating, antiEntropy},
		r.tree.Tasks(),
		[]*loop.Task{&r.routing.redialling, &r.routing.uplink.checking, &r.routing.uplink.offering},
		[]*loop.Task{&r.routing.restarts.task, &r.keys.enforcer, &r.connector.shedder.task, &r.planner.Task},
	)
}

// awaitReceivers waits for the channels' goroutines, which may be blocked in the application.
func (r *Router) awaitReceivers() error {
	timeout, cancel := context.WithTimeout(context.Background(), receiverTimeout)
	defer cancel()
	var errs []error
	for _, c := range r.channels.active() {
		select {
		case <-c.ended:
		case <-timeout.Done():
		}
		select {
		case <-c.ended:
		default:
			errs = append(errs, fmt.Errorf("mesh: channel %s: %w", c.name, ErrReceiver))
		}
	}
	return reason.Join(errs)
}

func (r *Router) setResult(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil { // an orderly end of the receivers must not erase the failure that has stopped them
		r.runErr = err
	}
}

// result returns the error that Run returned, if any.
func (c *core) result() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.runErr
}
