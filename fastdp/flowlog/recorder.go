package flowlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Config configures a [Recorder]. Bridge and Report are required.
type Config struct {
	// Bridge is the name of the Linux bridge to which the containers are connected.
	Bridge string
	// Subnets returns the containers' subnets. It lets the Recorder disregard firewall rules for other
	// addresses, such as Docker's, and is called before every scan. Nil means any address.
	Subnets func() []netip.Prefix
	// Select reports whether to record a connection. The kernel tracks all connections of the host,
	// including connections that do not cross the bridge. Select must be fast, because it is called
	// in every scan until it returns true, and it must not retain the Record. Nil selects everything.
	Select func(*Record) bool
	// Report receives the updates. Select and Report are called by the goroutine that calls Run. If
	// they block, the kernel drops events, which [snapshot.Recorder.Dropped] counts.
	Report func(Update)
	// Interval is the time between scans of the conntrack table. The default is one second. For a
	// large table, the Recorder stretches it to at most 30 seconds to use about 2 % of a CPU.
	Interval time.Duration
	// MaxConnections limits the connections that the Recorder follows at a time, at about 250 bytes
	// each. Further connections are reported once, when the kernel forgets them. The default is 65536.
	MaxConnections int
	// Log receives a message for each new fault and each repair. Nil discards the messages.
	Log *slog.Logger
}

// Recorder reports the connections of a host. It is safe for concurrent use.
type Recorder struct {
	cfg Config
	run lifecycle.Run

	mu     sync.Mutex
	status snapshot.Recorder
}

// New returns a Recorder. It changes nothing on the host.
func New(c Config) (*Recorder, error) {
	switch {
	case c.Bridge == "":
		return nil, errors.New("flowlog: Config.Bridge is required")
	case c.Report == nil:
		return nil, errors.New("flowlog: Config.Report is required")
	case c.Interval < 0 || c.MaxConnections < 0:
		return nil, errors.New("flowlog: Config.Interval and Config.MaxConnections must not be negative")
	}
	c.Interval, c.MaxConnections = cmp.Or(c.Interval, time.Second), cmp.Or(c.MaxConnections, 1<<16)
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return &Recorder{cfg: c}, nil
}

// Run records connections in the calling thread's network namespace until ctx is canceled. It then
// reports the latest counters and returns nil. It may be called only once.
//
// Run enables connection tracking and accounting, and passes the bridge's frames through netfilter.
// If that would expose the frames to a firewall rule that does not see them now, Run leaves the bridge
// alone and reports a fault. It restores these settings if another program changes them, and reverts
// them when it returns. It fails only if the kernel has no conntrack interface; it retries after
// other faults, which [Recorder.Status] shows.
func (r *Recorder) Run(ctx context.Context) error {
	err := r.run.Begin()
	if err == nil {
		err = prereq.Explain(r.record(ctx), prereq.FlowRecords)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.status.Recording = false
		if err != nil {
			r.status.Fault = err.Error()
		}
	}
	if err != nil {
		return fmt.Errorf("flowlog: %w", err)
	}
	return nil
}

// Status returns the state of the Recorder.
func (r *Recorder) Status() snapshot.Recorder {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.status
}

// publish updates the status after a scan.
func (r *Recorder) publish(t *tracker, dropped uint64, fault error) {
	s := snapshot.Recorder{Recording: fault == nil, Tracked: len(t.known), Recorded: t.lastID, Dropped: dropped}
	if fault != nil {
		s.Fault = fault.Error()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if fault != nil && s.Fault != r.status.Fault {
		r.cfg.Log.Warn("connections are not recorded", "err", fault)
	}
	r.status = s
}

// Reset reverts the settings of a Recorder whose process was killed. It does nothing if there was no
// such Recorder for the bridge.
func Reset(bridge string) error {
	if err := revert(bridge); err != nil {
		return fmt.Errorf("flowlog: reset: %w", err)
	}
	return nil
}
