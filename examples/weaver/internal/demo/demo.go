// Package demo runs a cluster of Overweave hosts on one machine, with a network namespace for each host and container and a real
// daemon process on each host. It attaches the containers to one Ethernet network, resolves their names, measures latency and
// throughput, and then removes everything.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

const (
	setupTimeout = time.Minute
	pollInterval = 50 * time.Millisecond
	pings        = 20
	maxDemoHosts = 32 // the demo waits for a full mesh
)

// Config configures a demo.
type Config struct {
	// Hosts is the number of hosts, 2 to 32.
	Hosts int
	// Password is the cluster's password. If it is empty, traffic is unencrypted.
	Password string
	// IPv6 gives the containers IPv6 addresses too, and measures with those.
	IPv6 bool
	// Setup limits the time until the containers can resolve each other's names. 0 means 1 minute.
	Setup time.Duration
	// Stream is the duration of the TCP measurement.
	Stream time.Duration
	// Daemon is the path of the weaver program, and Flags are additional flags for its launch command.
	Daemon string
	Flags  []string
	// Progress receives progress messages and may be nil. Terminal reports whether its lines can be
	// overwritten.
	Progress io.Writer
	Terminal bool
	// Keep, if not nil, is called after the last step, while the cluster still runs.
	Keep func(ctx context.Context, c *Cluster)
}

// Run runs the demo. The report is never nil. After an error it contains the results up to the failed step.
func Run(ctx context.Context, c Config) (report *Report, err error) {
	r := &run{cfg: c, report: &Report{DNS: map[string]string{}, Seconds: map[string]float64{}}, start: time.Now()}
	r.progress = &progress{out: cmp.Or(c.Progress, io.Discard), terminal: c.Terminal, start: r.start}
	err = r.all(ctx)
	r.report.OK = err == nil
	if err != nil {
		r.report.Error = err.Error()
	}
	return r.report, err
}

// run is one run of the demo.
type run struct {
	cfg      Config
	report   *Report
	progress *progress
	start    time.Time
	cluster  *Cluster
}

func (r *run) all(ctx context.Context) (err error) {
	defer func() {
		if r.cluster != nil {
			err = errors.Join(err, r.cluster.Close())
		}
	}()
	limit := cmp.Or(r.cfg.Setup, setupTimeout)
	setup, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("timed out after %s", limit))
	defer cancel()
	steps := []struct {
		name string
		ctx  context.Context
		do   func(context.Context) error
	}{
		{"hosts and containers", setup, r.build},
		{"daemons", setup, r.launch},
		{"links established", setup, r.waitLinks},
		{"addresses allocated", setup, r.attach},
		{"names resolvable", setup, r.waitNames},
		{"ping", ctx, r.ping},
		{"TCP throughput", ctx, r.throughput},
	}
	for _, s := range steps {
		r.progress.begin(s.name)
		if err := s.do(s.ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, explain(s.ctx, err))
		}
		r.report.Seconds[s.name] = time.Since(r.start).Seconds()
		r.progress.done()
	}
	if r.cfg.Keep != nil {
		r.cfg.Keep(ctx, r.cluster)
	}
	return nil
}

// explain adds the cause to the error of a step that was cancelled. If the user interrupted the demo, that is the only error.
func explain(ctx context.Context, err error) error {
	switch cause := context.Cause(ctx); {
	case cause == nil:
		return err
	case errors.Is(cause, context.Canceled):
		return cause
	default:
		return errors.Join(cause, err)
	}
}

func (r *run) build(context.Context) (err error) {
	if r.cfg.Hosts < 2 || r.cfg.Hosts > maxDemoHosts {
		return fmt.Errorf("invalid number of hosts %d: must be between 2 and %d", r.cfg.Hosts, maxDemoHosts)
	}
	r.cluster, err = NewCluster(ClusterConfig{Hosts: r.cfg.Hosts, Password: r.cfg.Password, Daemon: r.cfg.Daemon, Flags: r.cfg.Flags, IPv6: r.cfg.IPv6})
	return err
}

func (r *run) launch(ctx context.Context) error {
	for _, h := range r.cluster.Hosts {
		if err := h.Launch(ctx); err != nil {
			return err
		}
	}
	return nil
}

// waitLinks waits until every host has an established link to every other host, encrypted if there is a password.
func (r *run) waitLinks(ctx context.Context) error {
	want := r.cfg.Hosts - 1
	for _, h := range r.cluster.Hosts {
		err := h.until(ctx, func(rep api.Report) bool {
			n := 0
			for _, c := range rep.Router.Connections {
				if c.State == "established" && c.Encrypted == (r.cfg.Password != "") {
					n++
				}
			}
			r.report.Mode, r.report.Overlay = rep.Bridge.Mode, overlayInUse(rep)
			r.progress.detail("%s has %d of %d", h.Name, n, want)
			return n >= want
		})
		if err != nil {
			return err
		}
	}
	r.report.Encrypted = r.cfg.Password != ""
	return r.waitBest(ctx)
}

// waitBest waits some time until the links use the preferred overlay, which may be established after others. It is no error if
// they do not: not every kernel or network supports it.
func (r *run) waitBest(ctx context.Context) error {
	some, cancel := context.WithTimeout(ctx, cmp.Or(r.cfg.Setup, setupTimeout)/6)
	defer cancel()
	for _, h := range r.cluster.Hosts {
		err := h.until(some, func(rep api.Report) bool {
			r.report.Overlay = cmp.Or(overlayInUse(rep), r.report.Overlay)
			r.progress.detail("%s is trying %s", h.Name, rep.Switch.Overlays[0])
			return !slices.ContainsFunc(rep.Router.Connections, func(c mesh.ConnStatus) bool {
				return c.State == "established" && c.Link.Overlay != rep.Switch.Overlays[0]
			})
		})
		if err != nil && some.Err() == nil {
			return err
		}
	}
	return ctx.Err()
}

func (r *run) attach(ctx context.Context) error {
	for _, h := range r.cluster.Hosts {
		if err := h.Attach(ctx); err != nil {
			return err
		}
		rep, err := h.Client.Report(ctx)
		if err != nil {
			return err
		}
		r.report.Hosts = append(r.report.Hosts, HostReport{
			Name: h.Name, Peer: h.Peer.String(), Underlay: h.Underlay, Port: rep.Bridge.Port,
			Container: h.Container.Name(), Address: h.Address, DNSName: h.DNSName(),
		})
		r.progress.detail("%s has %s", h.Container.Name(), h.Address)
	}
	return nil
}

// waitNames waits until each container can resolve the name of the container on the next host.
func (r *run) waitNames(ctx context.Context) error {
	for i, h := range r.cluster.Hosts {
		other := r.cluster.Hosts[(i+1)%len(r.cluster.Hosts)]
		if err := h.Named(ctx, other); err != nil {
			return err
		}
		r.report.DNS[other.DNSName()] = other.Address.Addr().String()
	}
	return nil
}

// overlayInUse returns the overlay of a host's last established connection, or "" if there is none.
func overlayInUse(rep api.Report) (name string) {
	for _, c := range rep.Router.Connections {
		if c.State == "established" {
			name = c.Link.Overlay
		}
	}
	return name
}

// noteFallback records whether the host has fallen back to another overlay since the setup.
func (r *run) noteFallback(ctx context.Context, h *Host) error {
	rep, err := h.Client.Report(ctx)
	if name := overlayInUse(rep); name != "" && name != r.report.Overlay {
		r.report.Fallback = name
	}
	return err
}

// ping pings every container from every other one, and then measures the latency between the first and the last.
func (r *run) ping(ctx context.Context) error {
	for _, from := range r.cluster.Hosts {
		for _, to := range r.cluster.Hosts {
			if from == to {
				continue
			}
			if err := from.Reach(ctx, to.Address.Addr()); err != nil {
				return err
			}
		}
	}
	first, last := r.ends()
	trips, err := first.Ping(ctx, last.Address.Addr(), pings)
	if err != nil {
		return err
	}
	r.report.PingMS = summarize(trips)
	return r.noteFallback(ctx, first)
}

func (r *run) ends() (first, last *Host) {
	return r.cluster.Hosts[0], r.cluster.Hosts[len(r.cluster.Hosts)-1]
}

func summarize(trips []time.Duration) PingReport {
	slices.Sort(trips)
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	return PingReport{
		Min: ms(trips[0]), Median: ms(trips[len(trips)/2]), Max: ms(trips[len(trips)-1]),
		Sent: pings, Lost: pings - len(trips),
	}
}

// throughput measures one TCP stream from the first container to the last.
func (r *run) throughput(ctx context.Context) error {
	first, last := r.ends()
	l, err := last.Container.Listen("tcp", netip.AddrPortFrom(last.Address.Addr(), 0).String())
	if err != nil {
		return err
	}
	defer l.Close()
	conn, err := first.Container.DialContext(ctx, "tcp", l.Addr().String())
	if err != nil {
		return err
	}
	defer conn.Close()
	sent := make(chan error, 1)
	go func() { sent <- send(ctx, conn, r.cfg.Stream) }()
	n, d, err := receive(l)
	if err := cmp.Or(<-sent, err); err != nil {
		return err
	}
	r.report.TCPMbitS = float64(n) * 8 / d.Seconds() / 1e6
	return r.noteFallback(ctx, first)
}

// giveUp wraps an error that waiting cannot resolve.
type giveUp struct{ error }

func (g giveUp) Unwrap() error { return g.error }

// poll calls f until it returns nil or a giveUp error, or until ctx ends, and returns the last error. The interval grows with the
// duration of f, so that polling does not delay the condition.
func poll(ctx context.Context, f func() error) error {
	for {
		began := time.Now()
		err := f()
		if err == nil || errors.As(err, new(giveUp)) {
			return err
		}
		if backoff.Sleep(ctx, max(pollInterval, 3*time.Since(began))) != nil {
			return err
		}
	}
}
