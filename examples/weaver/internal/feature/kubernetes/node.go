package kubernetes

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
)

// addNodeHooks adds the report and the readiness checks of a daemon that runs as the add-on.
func (f *Feature) addNodeHooks() {
	hooks := f.core.Hooks()
	hooks.Ready = append(hooks.Ready, f.bridgeNetfilter, f.stopsRollout)
	if f.cfg.ProbesStatus {
		hooks.StatusProbe = f.stopsRollout
	}
	hooks.Report = append(hooks.Report, func(r *api.Report) { r.Cluster = new(f.clusterStatus()) })
	f.core.Hook(node.Hooks{Problems: f.clusterProblems})

	if refusal := f.cfg.Refusal; refusal != nil {
		hooks.Ready = slices.Insert(hooks.Ready, 0, func() error { return refusal })
		f.core.Hook(node.Hooks{Admit: func(context.Context, node.Workload) error { return refusal }})
	}
}

func (f *Feature) clusterProblems() []problem.Problem {
	st := f.clusterStatus()

	// With --ipv6 alone, the range is derived, and is not in the configuration.
	var range6 netip.Prefix
	if allocator := f.core.Pools().V6; allocator != nil {
		range6, _ = allocator.Prefixes()
	}
	return append(problems.OfCluster(st), podRangeProblems(st.PodCIDRs, f.core.Config().Range, range6)...)
}

func (f *Feature) clusterStatus() api.ClusterStatus {
	st := f.cfg.Addon()
	if f.cfg.Refusal != nil {
		st.Problems = append(st.Problems, f.cfg.Refusal.Error())
	}
	if err := f.bridgeErr.Load(); err != nil && *err != nil {
		st.Problems = append(st.Problems, (*err).Error())
	}
	return st
}

// bridgeNetfilter loads and enables br_netfilter. Services need it even without network policies.
// The add-on checks readiness every few seconds, so the settings are also restored if they change.
func (f *Feature) bridgeNetfilter() error {
	if f.core.Mode() == hostnet.ModeFastdp { // this mode has no Linux bridge
		return nil
	}
	err := lists.BridgeNetfilter()
	f.bridgeErr.Store(&err)
	return err
}

// stopsRollout returns an error if the node's pods are cut off, or still depend on Weave Net's policy rules.
// A rolling update then stops at this node, instead of doing the same to the whole cluster.
func (f *Feature) stopsRollout() error {
	if err := f.firewallBlocks(); err != nil {
		return err
	}

	// The readiness probe runs every few seconds, and the topology matters only if a target has failed.
	failed := func(t mesh.TargetStatus) bool { return t.Err != nil }
	if !slices.ContainsFunc(f.core.Router().LocalStatus().Targets, failed) {
		return nil
	}
	return cutOff(f.core.Router().Status())
}

// firewallBlocks returns an error if the host's firewall is certain to cut the pods off, or the new pods.
func (f *Feature) firewallBlocks() error {
	host := f.core.Host()
	if host == nil {
		return nil
	}

	st := host.Inspection()
	switch {
	case !st.Done:
		return errors.New("the host's firewall has not been checked yet")
	case st.Blocked != "":
		return errors.New("the host's firewall blocks the pods: " + st.Blocked)
	}
	return f.awaitsTakeover(st)
}

// cutOff returns an error if at least as many nodes lack our password or our handshake as are in our mesh.
// Nodes in the majority stay ready, so a single misconfigured node does not take a larger cluster down, and
// a rollout that is past its middle goes on to replace the remaining nodes. In a tie, nodes without a
// password stay ready too, or adding a password to one of two nodes would stop both.
func cutOff(st mesh.Status) error {
	var unencrypted, mismatched, legacy int
	for _, t := range st.Targets {
		switch {
		case errors.Is(t.Err, mesh.ErrNoPassword):
			unencrypted++
		case errors.Is(t.Err, mesh.ErrPassword):
			mismatched++
		case errors.Is(t.Err, mesh.ErrNoPAKE):
			legacy++
		}
	}
	refused := unencrypted + mismatched + legacy

	const twoSteps = "roll out the password with the argument --min-security=none first, and remove that argument in a second rollout"
	switch {
	case refused < max(len(st.Peers), 1), refused == len(st.Peers) && !st.Encryption:
		return nil
	case !st.Encryption:
		return errors.New("this node is cut off because it has no password and other nodes require one; to turn on encryption, " + twoSteps)
	case 2*legacy >= refused:
		return errors.New("this node is cut off because other nodes run Weave Net, whose handshake it refuses; " +
			"roll out the argument --min-security=legacy until no node runs Weave Net")
	case 2*unencrypted >= refused:
		return errors.New("this node is cut off because it has a password and other nodes have none; to turn on encryption, " + twoSteps)
	}
	return errors.New("this node is cut off because other nodes have a different password; list both passwords in the Secret until all nodes have the new one")
}

// servePolicyMetrics serves the metrics of Weave Net's policy controller at that controller's
// address. A failure is only a warning, because the daemon's own metrics port has them too.
func (f *Feature) servePolicyMetrics(ctx context.Context) error {
	l, err := net.Listen("tcp", f.cfg.PolicyMetricsAddr)
	if err != nil {
		f.core.Log().Warn("policy metrics not served", "addr", f.cfg.PolicyMetricsAddr, "err", err)
		f.metricsErr.Store(&err)
		return nil
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", status.PolicyMetricsHandler(f.enforcer.Status))
	return httpapi.ServePublic(ctx, l, &http.Server{Handler: mux}, f.core.Log())
}
