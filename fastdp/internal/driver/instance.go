package driver

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	// settleTime is how long revalidation waits after a change, since changes often come in groups.
	settleTime     = 2 * time.Millisecond
	expiryInterval = 250 * time.Millisecond // between checks for expired flows
)

// features selects upcall sockets per port. Newer kernels can dispatch upcalls per CPU instead, but
// heartbeats would then queue behind the upcalls that containers cause.
const features = odp.Unaligned | odp.VportPIDs

// An instance runs one datapath for as long as it exists.
type instance struct {
	*state
	datapath    *kernel
	ports       *ports
	tunnels     *tunnelUpkeep
	handlers    *handlers
	revalidator *revalidator
	standby     map[translate.FlowKey][]translate.Action // see standby.go
}

// runInstance sets up the datapath and runs it until ctx is done or the datapath is gone. up is
// true if the setup succeeded.
func (d *Driver) runInstance(ctx context.Context) (up bool, err error) {
	conn, err := odp.Open(ctx, d.cfg.ODP)
	if err != nil {
		return false, err
	}
	defer func() { _ = conn.Close() }()
	run := ctx
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	events, err := conn.Subscribe(odp.DatapathEvents | odp.VportEvents) // before anything is listed
	if err != nil {
		return false, err
	}
	defer func() { _ = events.Close() }()
	k := &kernel{conn: conn}
	s := &instance{
		state: &d.state, datapath: k, ports: d.ports, tunnels: &tunnelUpkeep{ports: d.ports, datapath: k}, handlers: newHandlers(&d.state, k),
	}
	defer s.handlers.close()
	if err := s.setUp(ctx); err != nil {
		return false, err
	}
	s.setReportMeter(ctx)
	d.kernel.Store(k) // the adopted tunnels get echo frames at once
	defer d.kernel.Store(nil)
	s.revalidator = newRevalidator(s.state, k)
	if err := s.revalidator.adopt(ctx); err != nil {
		return false, err
	}
	d.problem.Store(nil)
	d.running.Store(s)
	defer d.running.Store(nil)
	d.Changed(vswitch.Change{})
	var wg sync.WaitGroup
	defer wg.Wait()
	s.handlers.serve = func(h *handler) {
		wg.Go(func() {
			if err := h.supervise(ctx); err != nil {
				cancel(err)
			}
		})
	}
	for _, h := range s.handlers.all() {
		s.handlers.serve(h)
	}
	wg.Go(func() { cancel(s.watch(ctx, events)) })
	cancel(s.maintain(ctx))
	if err = context.Cause(ctx); isGone(err) {
		d.flows.Clear()
	} else if run.Err() != nil {
		wg.Wait()
		if err := s.installStandby(ctx); err != nil {
			d.cfg.Log.Warn("fastdp: ARP broadcasts are not forwarded until the next start", "err", err)
		}
	}
	return true, err
}

// setUp creates or adopts the datapath and its ports. It guards all tunnel ports first, because a previous run
// may have left flows that lead to them, and may have used other ports.
func (s *instance) setUp(ctx context.Context) error {
	if err := s.openDatapath(ctx); err != nil {
		return err
	}
	existing, err := TunnelPorts(ctx, s.datapath.conn, s.datapath.index)
	if err != nil {
		return err
	}
	for _, udp := range append(existing, s.ports.wantedTunnels()...) {
		if err := s.ports.guard(udp); err != nil {
			return err
		}
	}
	if err := s.handlers.open(ctx); err != nil {
		return err
	}
	return s.ports.reconcile(ctx, s.datapath)
}

// openDatapath finds or creates the datapath.
func (s *instance) openDatapath(ctx context.Context) error {
	k := s.datapath
	dp, err := k.conn.Datapath(ctx, s.cfg.Name)
	if errors.Is(err, os.ErrNotExist) {
		s.flows.Clear()
		dp, err = k.conn.CreateDatapath(ctx, odp.DatapathSpec{Name: s.cfg.Name})
	}
	if err != nil {
		return err
	}
	k.index = dp.Index
	s.count.lost.Store(dp.Stats.Lost) // ignore losses from before this run
	return s.setFeatures(ctx)
}

func (s *instance) setFeatures(ctx context.Context) error {
	_, err := s.datapath.conn.SetFeatures(ctx, s.datapath.index, features, nil)
	return err
}

// watch schedules a reconciliation of the ports whenever another program changes the datapath.
func (s *instance) watch(ctx context.Context, events *odp.EventReader) error {
	for {
		e, err := events.Read(ctx)
		switch {
		case errors.Is(err, odp.ErrEventsLost):
			s.count.eventsLost.Add(1)
			s.touchPorts()
		case err != nil:
			return err
		case e.Index != s.datapath.index:
		case e.Datapath != nil && e.Change == odp.Deleted:
			return errGone
		case e.Vport != nil && s.ports.explains(s.datapath, e.Change, *e.Vport):
		default:
			s.touchPorts()
		}
	}
}

// maintain keeps the flows and ports up to date until ctx is done or the datapath is gone.
func (s *instance) maintain(ctx context.Context) error {
	sweep, expiry := time.NewTicker(s.cfg.Sweep), time.NewTicker(expiryInterval)
	defer sweep.Stop()
	defer expiry.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.changes.wake:
			if err = backoff.Sleep(ctx, settleTime); err == nil {
				err = s.revalidator.handleChanges(ctx)
			}
		case <-s.portsTouched:
			err = s.reconcile(ctx)
		case <-expiry.C:
			err = s.revalidator.removeExpired(ctx)
		case <-sweep.C:
			if err = s.sweep(ctx); s.translator.Sparse() {
				expiry.Reset(time.Second) // saves wake-ups in a large cluster
			}
		}
		if isGone(err) {
			return errGone
		}
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("fastdp: datapath not maintained", "err", err)
			s.count.upkeepErrors.Add(1)
		}
	}
}

// sweep compares the kernel's ports and flows with the desired state, and repairs differences.
func (s *instance) sweep(ctx context.Context) error {
	if err := s.reconcile(ctx); err != nil {
		return err
	}
	if err := s.handlers.replaceStuck(ctx, time.Now()); err != nil {
		return err
	}
	if err := s.tunnels.removeUnused(ctx); err != nil {
		return err
	}
	if err := s.revalidator.sweep(ctx); err != nil {
		return err
	}
	s.planStandby(ctx)
	return s.readCounters(ctx)
}

// reconcile corrects the datapath's features and ports.
func (s *instance) reconcile(ctx context.Context) error {
	dp, err := s.datapath.conn.DatapathByIndex(ctx, s.datapath.index)
	if err != nil {
		return err
	}
	if dp.Features != features {
		s.cfg.Log.Warn("fastdp: another program changed the features of the datapath", "features", dp.Features)
		s.count.repairs.Add(1)
		if err := s.setFeatures(ctx); err != nil {
			return err
		}
	}
	if err := s.ports.reconcile(ctx, s.datapath); err != nil {
		return err
	}
	if err := s.tunnels.raise(ctx); err != nil && ctx.Err() == nil {
		s.cfg.Log.Debug("fastdp: tunnel devices not checked", "err", err)
	}
	return nil
}

// readCounters reads the datapath's statistics. If the kernel has lost upcalls, it makes the next
// sweep a full sweep.
func (s *instance) readCounters(ctx context.Context) error {
	dp, err := s.datapath.conn.DatapathByIndex(ctx, s.datapath.index)
	if err != nil {
		return err
	}
	lost := dp.Stats.Lost
	if before := s.count.lost.Swap(lost); lost > before {
		s.count.missBursts.Add(1)
		s.resync.Store(true)
		s.cfg.Log.Warn("fastdp: upcalls lost, too many frames without a flow", "frames", lost-before)
	}
	s.count.kernel.Store(&dp)
	return nil
}
