// Package launch assembles the weaver daemon from its core and its features.
package launch

import (
	"context"
	"errors"
	"log/slog"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/feature/diagnostics"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/flowrecords"
	"github.com/overweave/overweave/examples/weaver/internal/feature/hostdns"
	"github.com/overweave/overweave/examples/weaver/internal/feature/kubernetes"
	"github.com/overweave/overweave/examples/weaver/internal/feature/podmandns"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/flowlog"
)

// Config configures the core and all features.
type Config struct {
	core.Config
	Docker      docker.Config
	Kubernetes  kubernetes.Config
	WeaveNet    weavenet.Config
	Diagnostics diagnostics.Config
	Flows       flowrecords.Config
	HostDNS     hostdns.Config
	Security    security.Config
	Systemd     systemd.Config
}

func (c Config) withDefaults() (_ Config, err error) {
	if c.Config, err = c.Config.WithDefaults(); err != nil {
		return c, err
	}
	c.DockerBridge, c.AllowDockerBridge = c.Docker.Bridge, c.Docker.AllowBridge
	c.Unrestricted = c.Kubernetes.Addon != nil // Kubernetes expects its nodes to route to and from pods
	c.NoBackstop = c.NoBackstop || c.Kubernetes.ExcludesBackstop()
	return c, errors.Join(c.Docker.Validate(c.Config), c.HostDNS.Validate(c.Config))
}

// forCleanup is like withDefaults for a command that opens no listener, so that a host can be reset
// with addresses on which the daemon would refuse to start.
func (c Config) forCleanup() (Config, error) {
	c.AllowTCPControl = true
	c.Docker.AllowOpenProxy = true
	return c.withDefaults()
}

// Validate returns the error with which [Run] would reject the configuration before it looks at the host.
func (c Config) Validate() error {
	_, err := c.withDefaults()
	return err
}

// Run runs the daemon with all features; see [core.Run].
func Run(ctx context.Context, c Config) error {
	c, err := c.withDefaults()
	if err != nil {
		return err
	}
	if c, err = c.Secure(); err != nil {
		return err
	}

	history := events.NewLog(c.Log.Handler())
	c.Log = slog.New(history)

	killed, err := c.WeaveNet.ReplaceRunning(ctx, weavenet.Successor{
		Config:      c.Config,
		DockerAPI:   c.Docker.API,
		Policies:    c.Kubernetes.Cluster != nil,
		FlowRecords: c.Flows.Enabled(),
		DryRun:      func() (core.Plan, error) { return dryRun(ctx, c, history) },
	})
	if err != nil {
		return err
	}

	err = core.Run(ctx, c.Config, features(c, history)...)
	if renamed, ok := errors.AsType[*core.RenamedError](err); ok {
		c.Name = renamed.Name // a configured name is never given up, so this happens only once
		err = core.Run(ctx, c.Config, features(c, history)...)
	}
	if err != nil && killed {
		return weavenet.ExplainFailure(err, c.Config)
	}
	return err
}

// dryRun makes the checks of a start with all features; see [core.DryRun].
func dryRun(ctx context.Context, c Config, history *events.Log) (core.Plan, error) {
	plan, err := core.DryRun(ctx, c.Config, features(c, history)...)
	if err != nil {
		return plan, err
	}
	return plan, c.Flows.CheckMode(plan.Mode)
}

// features returns the features for one run of the core.
func features(c Config, history *events.Log) []core.Binding {
	cluster, containers := kubernetes.New(c.Kubernetes, security.HadPolicies), docker.New(c.Docker)
	var proxyAddresses func() []string
	if c.Docker.Proxy {
		proxyAddresses = containers.ProxyAddresses
	}
	diagnosis := diagnostics.New(c.Diagnostics, history, cluster.Enforcer, cluster.TraceServices)
	flows := flowrecords.New(c.Flows, flowrecords.Sources{Policies: cluster.Enforcer, Container: containers.Identify})
	readOnly := c.Kubernetes.Addon != nil // pods on the host's network usually run as root
	weaveNet := weavenet.New(c.WeaveNet, proxyAddresses, readOnly)
	podman := podmandns.New()
	keys := security.New(c.Security, cluster.HasPolicies)
	hostDNS := hostdns.New(c.HostDNS)
	notifier := systemd.New(c.Systemd)

	// Each Init takes its own interface, to which these functions convert the daemon.
	return []core.Binding{
		core.Bind(cluster, func(d core.Daemon) error { return cluster.Init(d) }),
		core.Bind(diagnosis, func(d core.Daemon) error { return diagnosis.Init(d) }),
		core.Bind(flows, func(d core.Daemon) error { return flows.Init(d) }),
		core.Bind(weaveNet, func(d core.Daemon) error { return weaveNet.Init(d) }),
		core.Bind(podman, func(d core.Daemon) error { return podman.Init(d) }),
		core.Bind(keys, func(d core.Daemon) error { return keys.Init(d) }),
		core.Bind(hostDNS, func(d core.Daemon) error { return hostDNS.Init(d) }),
		core.Bind(notifier, func(d core.Daemon) error { return notifier.Init(d) }),
		// Docker is last, because it starts a process that outlives a failed start.
		core.Bind(containers, func(d core.Daemon) error { return containers.Init(d) }),
	}
}

// Reset removes everything that the core and the features have set up on this host; see [core.Reset].
func Reset(c Config) error {
	c, err := c.forCleanup()
	if err != nil {
		return err
	}
	if err := core.Reset(c.Config); err != nil {
		return err
	}
	return errors.Join(kubernetes.RemovePolicies(c.Bridge), flowlog.Reset(c.Bridge), docker.Reset(c.Docker, c.Config))
}

// Downgrade prepares this host for Weave Net and removes the network policies; see [weavenet.Downgrade].
func Downgrade(c Config, file string) (d weavenet.Downgraded, err error) {
	if c, err = c.forCleanup(); err != nil {
		return d, err
	}
	if d, err = weavenet.Downgrade(c.Config, file); err != nil {
		return d, err
	}
	return d, errors.Join(kubernetes.RemovePolicies(c.Bridge), flowlog.Reset(c.Bridge), docker.Downgrade(c.Docker, c.Config))
}

// AddFlags defines the flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	c.Config.AddFlags(s)
	c.Docker.AddFlags(s)
	c.Kubernetes.AddFlags(s)
	c.WeaveNet.AddFlags(s)
	c.Diagnostics.AddFlags(s)
	c.Security.AddFlags(s)
	c.Flows.AddFlags(s)
	c.HostDNS.AddFlags(s)
}
