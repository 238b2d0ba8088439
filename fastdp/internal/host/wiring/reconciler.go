package wiring

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// startTries is the number of attempts for a task at the start, if a device is missing.
const startTries = 5

// Reconciler is the repair loop of the host's wiring. It also watches and caches the network devices.
type Reconciler struct {
	*repair.Loop
	log   *slog.Logger
	cache LinkCache // active between CacheLinks and StopCaching

	hostChanged atomic.Bool // a device that is not a port has changed
}

// Ensurer is a [repair.Task] for the functions of package device.
type Ensurer func(context.Context) (device.Changes, error)

// NewReconciler returns a Reconciler without tasks.
func NewReconciler(log *slog.Logger) *Reconciler {
	r := &Reconciler{Loop: repair.NewLoop(log), log: log}
	r.Collect = r.collect // the watch may hear of a change before the cache's socket has received it
	r.Watch(func(ctx context.Context, _ func()) error { return device.Watch(ctx, r.devicesChanged) })
	return r
}

// devicesChanged triggers a pass. The pass skips the tasks for the host as a whole if only ports have changed.
func (r *Reconciler) devicesChanged() {
	if _, err := r.Select(); err != nil || r.cache.changed == nil {
		r.Poke()
	}
	r.Wake()
}

// collect marks the tasks that depend on the changed devices.
func (r *Reconciler) collect() {
	_, _ = r.Select() // the tasks report the error
	if r.hostChanged.Swap(false) {
		r.MarkSingles()
	}
}

// Add is like [repair.Loop.Add].
func (r *Reconciler) Add(name string, ensure Ensurer) {
	r.Loop.Add(name, func(ctx context.Context) ([]string, error) { return ensure(ctx) })
}

// Links returns the current network devices of the host.
func (r *Reconciler) Links() (Links, error) { return r.cache.All() }

// Select is like Links, but its cost does not depend on the number of devices. The result contains the named devices
// and their masters. It also contains the devices of daemons that have been renamed, and any device that has taken
// such a name.
func (r *Reconciler) Select(names ...string) (Links, error) { return r.cache.some(names...) }

// ObserveLinks makes the Reconciler call changed for each device that may have appeared, changed or disappeared,
// before Links or Select return the new state. The function reports whether the device is a port, on which only the
// tasks that it has marked depend. It must not call Links or Select. ObserveLinks must be called before Run.
func (r *Reconciler) ObserveLinks(changed func(name string) (isPort bool)) {
	r.cache.changed = func(name string) {
		if !changed(name) {
			r.hostChanged.Store(true)
		}
	}
}

// Start runs a task for the first time, and adds it if it succeeds. If a device is missing, because it was removed in the
// meantime, start first repairs the devices of earlier tasks.
func (r *Reconciler) Start(name string, ensure Ensurer) error {
	changes, err := ensure(context.Background())
	for try := 1; try < startTries && (errors.Is(err, device.ErrNoDevice) || errors.Is(err, syscall.ENODEV)); try++ {
		r.Pass(context.Background(), time.Now())
		changes, err = ensure(context.Background())
	}
	if err != nil {
		return err
	}
	if len(changes) > 0 {
		r.log.Debug("host configured", "what", name, "changes", strings.Join(changes, ", "))
	}
	r.Add(name, ensure)
	return nil
}

// CacheLinks makes Links and Select follow the kernel's notifications instead of listing all devices on every call.
// It lasts until Run returns or StopCaching is called.
func (r *Reconciler) CacheLinks() { r.cache.Start(r.log) }

// StopCaching releases the socket that CacheLinks has opened, if any.
func (r *Reconciler) StopCaching() { r.cache.Stop() }

// Run reconciles until ctx ends.
func (r *Reconciler) Run(ctx context.Context) error {
	r.CacheLinks()
	defer r.StopCaching()
	return r.Loop.Run(ctx)
}
