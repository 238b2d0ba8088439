package flowlog

import (
	"cmp"
	"context"
	"errors"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/bridgenf"
	"github.com/overweave/overweave/internal/kernel/repair"
)

const (
	// eventInterval is how long events accumulate. Waking up for each event would cost more than
	// handling it.
	eventInterval = 100 * time.Millisecond
	// The pause after a scan is idleFactor times the CPU time of the scan, up to maxPause.
	idleFactor = 50
	maxPause   = 30 * time.Second
)

func (r *Recorder) record(ctx context.Context) (err error) {
	runtime.LockOSThread() // to measure the CPU time of a scan
	defer runtime.UnlockOSThread()
	t := newTracker(r.cfg)
	kernel, err := openReader(t)
	if err != nil {
		return err
	}
	defer kernel.close()
	// The first scan finds the connections of a previous run, so it precedes the setup.
	if err := kernel.scan(); err != nil {
		return err
	}
	netns, err := os.Open("/proc/thread-self/ns/net") // the loop runs on other threads
	if err != nil {
		return err
	}
	defer netns.Close()
	loop := repair.NewLoop(r.cfg.Log)
	tracking := keepTracking(loop, r.cfg.Bridge, int(netns.Fd()))
	defer func() { err = errors.Join(err, undo(r.cfg.Bridge, tracking.turnedOn)) }()
	var repairing sync.WaitGroup
	defer repairing.Wait()
	repairing.Go(func() { _ = loop.Run(ctx) }) // it logs its errors
	var (
		applied  bridgenf.Options
		verified time.Time
	)
	// The firewall is examined before every scan, because a new rule can cut the containers off. The
	// sysctls and the bridge's options are polled, because the kernel does not announce all changes to them.
	setUp := func() error {
		wanted, refusal := safeFiltering(r.cfg)
		if wanted == applied && time.Since(verified) < repair.Interval {
			return cmp.Or(refusal, tracking.err())
		}
		err := errors.Join(tracking.prepare(), bridgenf.Set(r.cfg.Bridge, wanted))
		if err == nil {
			applied, verified = wanted, time.Now()
		}
		return cmp.Or(refusal, err)
	}
	r.publish(t, 0, setUp())

	events, scans := time.NewTicker(eventInterval), time.NewTimer(r.cfg.Interval)
	defer events.Stop()
	defer scans.Stop()
	for {
		select {
		case <-ctx.Done():
			return kernel.scan()
		case <-events.C:
			kernel.readEvents()
		case <-scans.C:
			before := threadTime()
			setupErr, scanErr := setUp(), kernel.scan()
			scans.Reset(max(r.cfg.Interval, min(idleFactor*(threadTime()-before), maxPause)))
			r.publish(t, kernel.dropped(), errors.Join(setupErr, scanErr))
		}
	}
}

// threadTime returns the CPU time of the calling thread.
func threadTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts) // every Linux has this clock
	return time.Duration(ts.Nano())
}
