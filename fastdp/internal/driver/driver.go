// Package driver runs an Open vSwitch kernel datapath. It maintains the ports, handles upcalls, and
// keeps the kernel's flows in line with the results of package translate.
//
// Handlers install flows for frames that miss the kernel's flow table. The revalidator translates
// flows again after each change that affects them. In a periodic sweep, it also compares all flows
// in the kernel with the driver's own table.
package driver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second
	// maxSetUps limits the attempts at the initial setup, because an error that looks transient may last.
	maxSetUps = 5
)

// Config configures a Driver. Everything is required unless it says otherwise.
type Config struct {
	Forwarder *vswitch.Forwarder
	Name      string // of the datapath and its device
	Port      uint16 // UDP port of the tunnel that always exists
	UserPort  string // device that leads to the user-space overlays; optional
	HostPort  bool   // the datapath's own device is a port for the host
	ODP       odp.Config
	Handlers  int // number of upcall handlers for local ports
	MaxFlows  int
	Retention keeper.Config
	Sweep     time.Duration   // interval
	Idle      time.Duration   // after which an unused flow is removed
	Files     *handover.Store // keeps the upcall sockets between runs; optional
	Log       *slog.Logger

	// ConnUID returns the connection UID in a link protocol frame.
	ConnUID func(frame []byte) (uid uint64, ok bool)
	// Guard blocks unprotected traffic on a UDP port before its tunnel is created. Optional.
	Guard func(udp uint16) error
	// CheckTunnel is called in each sweep for each tunnel device that is up. Optional.
	CheckTunnel func(device string)
}

// Driver runs a datapath. It is safe for concurrent use.
type Driver struct {
	state
	*ports
	fromHost sync.Mutex // held while SendFromHost has a flow
	started  atomic.Bool
	running  atomic.Pointer[instance]
	problem  atomic.Pointer[string] // why the datapath does not run
}

// New returns a Driver. It starts nothing.
func New(c Config) *Driver {
	d := &Driver{state: state{cfg: c, translator: translate.New(c.Forwarder), changes: newChanges(), portsTouched: make(chan struct{}, 1)}}
	d.keeper = keeper.New(d.translator, d, c.Retention)
	d.ports = newPorts(&d.state)
	return d
}

// Translator returns the Translator that computes the driver's flows.
func (d *Driver) Translator() *translate.Translator { return d.translator }

// Keeper returns the Keeper of the driver's tunnels, which the caller must run.
func (d *Driver) Keeper() *keeper.Keeper { return d.keeper }

// Relays implements [keeper.Backend].
func (d *Driver) Relays() bool { return true }

// Run sets up the datapath and runs it until ctx is done. It returns an error only if the initial
// setup fails for a lasting reason; all other failures are retried. The datapath stays in the kernel
// when Run returns. Run may be called only once.
func (d *Driver) Run(ctx context.Context) error {
	if d.started.Swap(true) {
		return errRunTwice
	}
	defer d.cfg.Forwarder.Watch(d.Changed)()
	retry := backoff.Delay{Min: minRestartDelay, Max: maxRestartDelay}
	worked := false
	for attempt := 1; ; attempt++ {
		began := time.Now()
		up, err := d.runInstance(ctx)
		if ctx.Err() != nil {
			return nil
		}

		worked = worked || up
		if !worked && (!isTransient(err) || attempt == maxSetUps) {
			return fmt.Errorf("fastdp: %w", err)
		}
		if up && time.Since(began) > maxRestartDelay {
			retry.Reset()
		}
		delay := retry.Next()
		d.cfg.Log.Warn("fastdp: datapath lost, setting it up again", "err", err, "in", delay)
		d.count.restarts.Add(1)
		d.problem.Store(new(err.Error()))
		if backoff.Sleep(ctx, delay) != nil {
			return nil
		}
	}
}

// isTransient reports whether a request has failed without a refusal from the kernel, as it may on
// an overloaded host.
func isTransient(err error) bool {
	return errors.Is(err, odp.ErrUnknownOutcome) || errors.Is(err, odp.ErrDumpInterrupted) || errors.Is(err, os.ErrDeadlineExceeded)
}
