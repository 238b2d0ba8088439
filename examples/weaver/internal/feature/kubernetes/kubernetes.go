// Package kubernetes is the daemon feature that enforces the network policies of a Kubernetes
// cluster on the pods of this host.
package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/ipam"
)

// Config configures the feature.
type Config struct {
	// Cluster follows a Kubernetes cluster until its context is canceled, and reports changes to
	// the enforcer. If Cluster is nil, the last policies of the previous run stay in effect, if it had any.
	Cluster func(context.Context, *enforce.Enforcer) error
	// Off removes the policies of the previous run, or of Weave Net. It has no effect if Cluster is set.
	Off bool
	// Addon returns the state of the add-on. It is nil unless the daemon runs as the add-on.
	Addon func() api.ClusterStatus
	// ProbesStatus is set if the add-on runs with Weave Net's manifest, whose readiness probe requests
	// /status. Our manifest uses that path for its liveness probe.
	ProbesStatus bool
	// Found provides the first address ring; see addon.Addon.Found. It may be nil.
	Found func(context.Context, *ipam.Allocator)
	// Refusal, if not nil, is the reason why the add-on takes no new pods during this run.
	Refusal error
	// IsNode reports whether an address belongs to a node of the cluster. It may be nil.
	IsNode func(netip.Addr) bool
	// Backends resolves the address of a Service; see addon.Addon.Backends. It may be nil.
	Backends func(context.Context, policy.Connection) (service string, backends []policy.Connection, err error)
	// PolicyMetricsAddr is an additional address, host:port, for the metrics of network policies.
	PolicyMetricsAddr string
	// File is the file that Cluster follows, if the policies come from a file.
	File string
	// ExemptSecondary leaves the pods' secondary interfaces outside the policies; see [policy.Endpoint.Secondary].
	ExemptSecondary bool
}

// ExcludesBackstop reports whether the daemon must run without tc filters. Without tcx, they would keep the add-on's
// pods with bandwidth annotations from starting.
func (c Config) ExcludesBackstop() bool { return c.Addon != nil && !tchook.HasTCX() }

// StateCommand prints the objects of a cluster that network policies depend on.
const StateCommand = "kubectl get namespaces,pods,networkpolicies -A -o json"

// AddFlags defines the feature's flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	userinput.Var(s, &c.Cluster, "network-policies", "", "enforce the network policies in this file, which holds the output of '"+StateCommand+"' and is reloaded when it changes", c.followFile)
	s.BoolVar(&c.Off, "no-network-policies", false, "remove the network policies of the previous run, which stay in effect if --network-policies is merely omitted")
	s.OnRead(func() error {
		if c.Off && c.Cluster != nil {
			return errors.New("--network-policies and --no-network-policies cannot be combined")
		}
		return nil
	})
	s.BoolVar(&c.ExemptSecondary, "exempt-secondary-interfaces", false, "do not apply network policies to the interfaces that Multus adds to the pods of another network plugin")
}

// followFile returns a Config.Cluster that takes the cluster's objects from a file, and sets c.File.
func (c *Config) followFile(text string) (func(context.Context, *enforce.Enforcer) error, error) {
	file, err := input.Text(text)
	c.File = file
	if file == "" {
		return nil, err
	}
	return func(ctx context.Context, e *enforce.Enforcer) error {
		kube.Watch(ctx, file, func(o policy.Objects, p kube.Problems) { e.Sync(o, p) }, e.SetSourceError)
		return nil
	}, err
}

// Feature implements [core.Feature].
type Feature struct {
	cfg        Config
	wereOn     func(core.State) bool
	core       Daemon
	enforcer   *enforce.Enforcer     // nil if no policies are enforced
	bridgeErr  atomic.Pointer[error] // result of the last check of br_netfilter
	metricsErr atomic.Pointer[error] // why PolicyMetricsAddr is not served
	takeover   takeover
}

// New returns the feature. wereOn reports whether the previous run enforced network policies.
func New(c Config, wereOn func(core.State) bool) *Feature { return &Feature{cfg: c, wereOn: wereOn} }

// HasPolicies reports whether this run enforces network policies. The result is final once Init has returned.
func (f *Feature) HasPolicies() bool { return f.cfg.Cluster != nil }

// sourceOmitted reports whether the configuration neither has policies nor turns them off.
func (f *Feature) sourceOmitted() bool { return f.cfg.Cluster == nil && !f.cfg.Off }

// errSourceLost is the fault of a run that enforces the saved policies, because it has no source of policies.
var errSourceLost = errors.New("a previous run had network policies, and this run has no --network-policies; " +
	"restore that flag, or pass --no-network-policies to turn policies off")

// keepSaved is the Config.Cluster of such a run.
func keepSaved(ctx context.Context, e *enforce.Enforcer) error {
	e.SetSourceError(errSourceLost)
	<-ctx.Done()
	return nil
}

// Name implements [core.Feature].
func (*Feature) Name() string { return "Kubernetes" }

// Enforcer returns the enforcer of network policies that Init has built, or nil.
func (f *Feature) Enforcer() *enforce.Enforcer { return f.enforcer }

// Prepare implements [core.Preparer]. Only a dry run insists on a valid file of policies. A daemon that
// starts waits for the file to be corrected, because its host must come back after a reboot.
func (f *Feature) Prepare(s *core.Startup) error {
	// A lost line in a file of settings must not open the isolated pods.
	if f.sourceOmitted() && f.wereOn(s.State) {
		f.cfg.Cluster = keepSaved
	}

	if s.DryRun == nil || f.cfg.File == "" {
		return nil
	}
	if _, _, err := kube.ReadFile(f.cfg.File); err != nil {
		return fmt.Errorf("--network-policies: %w", err)
	}
	return nil
}

// Init builds the enforcer and hooks it into attaching, detaching, the report and readiness.
func (f *Feature) Init(s Daemon) error {
	f.core, s.Hooks().HostExists = s, f.cfg.IsNode
	if err := f.buildPolicies(s); err != nil {
		return err
	}
	f.addHooks()
	if f.cfg.Addon != nil {
		f.addNodeHooks()
	}
	return nil
}

func (f *Feature) addHooks() {
	if f.enforcer == nil {
		return
	}
	f.core.Hook(node.Hooks{
		Admit: f.isolate, Gone: f.enforcer.Detach, Check: f.labelAdopted, Problems: f.policyProblems, NeedsNetfilter: "network policies are on",
	})
	daemon := f.core.Hooks()
	daemon.Report = append(daemon.Report, func(r *api.Report) {
		r.Policies = new(f.enforcer.Status())
	})
	daemon.Ready = append(daemon.Ready, func() error {
		if !f.enforcer.Status().Synced {
			return errors.New("the cluster's network policies are not in effect yet")
		}
		return nil
	})
}

// Run follows the cluster and enforces its policies.
func (f *Feature) Run(ctx context.Context) error {
	g := group.New(ctx)
	if allocator := f.core.IPAM(); f.cfg.Found != nil && allocator != nil {
		g.Task("address ring", func(ctx context.Context) error {
			f.cfg.Found(ctx, allocator)
			return nil
		})
	}
	if f.enforcer == nil {
		if f.cfg.Off && f.core.Host() != nil {
			g.Task("rules of Weave Net's policy controller", f.dismissPolicyController)
		}
		return g.Wait()
	}

	g.Service("network policies", f.enforcer.Run)
	g.Service("state of the cluster", func(ctx context.Context) error { return f.cfg.Cluster(ctx, f.enforcer) })
	if f.cfg.PolicyMetricsAddr != "" {
		g.Task("policy metrics", f.servePolicyMetrics)
	}
	return g.Wait()
}
