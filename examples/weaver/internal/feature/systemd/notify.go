// Package systemd integrates the daemon with a systemd service. It reports readiness, feeds the
// watchdog, keeps the node's sockets in the file descriptor store, and validates the service's environment file.
package systemd

import (
	"context"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Config describes the service manager. The zero value disables notifications.
type Config struct {
	// Socket is the address of the notification socket.
	Socket string
	// Watchdog is how long the service manager waits for a keepalive before it restarts the daemon.
	// Zero disables keepalives.
	Watchdog time.Duration
}

// FromEnvironment returns the configuration that systemd passes to a service; see sd_notify(3).
func FromEnvironment() Config {
	c := Config{Socket: os.Getenv("NOTIFY_SOCKET")}
	if pid := os.Getenv("WATCHDOG_PID"); pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return c // the watchdog belongs to a parent process
	}
	if timeout, err := time.ParseDuration(os.Getenv("WATCHDOG_USEC") + "us"); err == nil && timeout > 0 {
		c.Watchdog = timeout
	}
	return c
}

// Feature sends notifications to systemd.
type Feature struct {
	cfg   Config
	log   *slog.Logger
	probe func() // returns only if the daemon is not deadlocked
}

// New returns the feature.
func New(c Config) *Feature { return &Feature{cfg: c} }

// Name implements [core.Feature].
func (*Feature) Name() string { return "systemd" }

// Init connects the feature to the daemon.
func (f *Feature) Init(s Daemon) error {
	// This report needs the status of every part of the daemon, so it blocks if any part is stuck.
	f.log, f.probe = s.Log(), func() { s.ReportOf(api.Query{Connections: true, Problems: true}) }
	return nil
}

// Run implements [core.Feature]. It reports readiness immediately, because the bridge exists and all
// sockets are listening by now. Waiting for peers or for the address ring would block Docker's start,
// which is ordered after this service, while other hosts are down.
func (f *Feature) Run(ctx context.Context) error {
	if f.cfg.Socket == "" {
		return nil
	}
	f.run(ctx, f.notify)
	return nil
}

func (f *Feature) run(ctx context.Context, notify func(state string)) {
	// STOPPING=1 is never sent. A cloned host runs the daemon again in the same process, under a new name,
	// and systemd would kill a process that is still running 90 seconds after that message.
	notify("READY=1")

	// Three keepalives per timeout tolerate one that is lost or late. Without a watchdog, tick is nil.
	tick := time.Tick(f.cfg.Watchdog / 3)
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick:
			f.probe()
			notify("WATCHDOG=1")
		}
	}
}

func (f *Feature) notify(state string) {
	if err := f.cfg.notify(state, nil); err != nil {
		f.log.Warn("systemd notification failed", "state", state, "err", err)
	}
}
