package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"os"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/clusterstate"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/ipam"
)

// policyMetricsPort is the port of Weave Net's policy controller.
const policyMetricsPort = "6781"

// runInCluster runs the daemon with the add-on. It starts both again if the API server reports
// something that a running daemon cannot adopt.
func runInCluster(ctx context.Context, args []string) error {
	env := addon.ReadEnvironment(os.Getenv)

	for known := (*addon.Membership)(nil); ; {
		c, bootstrapGiven, err := clusterConfig(env, args)
		if err != nil {
			return err
		}
		if known == nil {
			surviveHangups(ctx, c.Log)
		}

		r := &clusterRun{env: env, config: c, bootstrapGiven: bootstrapGiven, membership: known}
		if err := r.run(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		known = r.membership
	}
}

// clusterRun is one run of the daemon and the add-on.
type clusterRun struct {
	env            addon.Environment
	config         launch.Config
	bootstrapGiven bool

	addon      *addon.Addon
	state      clusterstate.State
	membership *addon.Membership // nil until the API server has answered
	foreign    bool              // the state belongs to another cluster, but pods depend on it
	restart    context.CancelFunc
}

// run returns nil if ctx is canceled, or if the daemon has to start again.
func (r *clusterRun) run(ctx context.Context) error {
	ctx, r.restart = context.WithCancel(ctx)
	defer r.restart()

	if err := r.prepare(ctx); err != nil {
		return err
	}
	if err := linkSocket(api.DefaultSocket, r.env.Control); err != nil {
		r.config.Log.Warn("commands in this container need the flag --http-addr", "addr", r.env.Control, "err", err)
	}

	parts, ctx := errgroup.WithContext(ctx)
	parts.Go(func() error {
		if err := launch.Run(ctx, r.config); err != nil || ctx.Err() != nil {
			return err
		}
		return errors.New("the daemon stopped")
	})
	parts.Go(func() error { return r.addon.Run(ctx) })
	return parts.Wait()
}

// prepare completes the daemon's configuration from the node's state and the API server.
func (r *clusterRun) prepare(ctx context.Context) (err error) {
	c := &r.config
	c.Bridge = cmp.Or(c.Bridge, hostnet.DefaultBridge)
	c.Peers = r.env.Peers
	c.Resume = c.Resume || len(c.Peers) == 0 // until the API server has listed the nodes
	if r.addon, err = addon.New(r.addonConfig()); err != nil {
		return err
	}

	r.state = clusterstate.Load(*c, r.env.WeaveNet)
	if err := r.askAPIServer(ctx); err != nil {
		return err
	}
	if err := r.leaveOtherCluster(); err != nil {
		return err
	}
	if err := r.checkRanges(ctx); err != nil {
		return err
	}
	if err := r.checkPassword(ctx); err != nil {
		return err
	}
	if r.membership != nil && !r.foreign {
		r.record(*r.membership)
	}

	r.configureNetwork()
	r.configureFeatures()
	return nil
}

func (r *clusterRun) addonConfig() addon.Config {
	config := addon.Config{
		Node:      r.env.Node,
		Control:   r.env.Control,
		KeepPeers: len(r.env.Peers) > 0,
		Host:      r.env.Host,
		NoHairpin: !r.env.Hairpin,
		Expose:    r.env.Expose,
		State:     r,
		Log:       r.config.Log,
	}

	// Nodes recognize each other by their nicknames.
	config.DialExternalIPs = len(r.config.Password) > 0 && r.config.Nickname == r.env.Node

	// Weave Net's init container has installed the files. With our manifest, the variable can only be left over from
	// a merge with that manifest, whose init container then installs Weave Net's own plugin.
	if r.env.Init && r.config.Kubernetes.ProbesStatus {
		config.Host = ""
	}
	return config
}

// checkRanges refuses a pod range with which the node cannot work.
func (r *clusterRun) checkRanges(ctx context.Context) error {
	if r.foreign {
		return nil // the range is not this cluster's
	}

	member, err := checkStoredRange(r.config)
	if err != nil {
		return err
	}

	_, noWeaveNet := os.Stat(r.env.WeaveNet)
	return checkServiceRange(ctx, r.addon, r.config, member || noWeaveNet == nil)
}

// configureNetwork decides the daemon's name, its peers and the source of its first address ring.
func (r *clusterRun) configureNetwork() {
	c := &r.config
	c.Leaf = c.Leaf || r.state.Leaf

	// A new peer gets a name that its machine has never had. Former neighbours in any cluster then do not take it
	// for the peer that they remember, and it need not wait to learn which addresses that peer has used.
	// Only a list of seeds needs names that are known in advance.
	c.Identity = r.env.Node
	if !strings.HasPrefix(c.Bootstrap.String(), "seed=") {
		c.Identity += rand.Text()
	}

	// KUBE_PEERS may lead to a network that reaches beyond the cluster, of which the API server knows nothing.
	if len(r.env.Peers) > 0 {
		return
	}

	c.ClusterID = r.state.Cluster
	c.Admit = r.state.RefuseFormer(r.addon.IsNode)
	if r.inDoubt() {
		c.Admit = r.state.AdmitOwnRing
	}

	if !r.bootstrapGiven {
		c.Bootstrap = ipam.Manual()
		c.Kubernetes.Found = r.addon.Found
	}
}

// configureFeatures connects the daemon's features to the add-on.
func (r *clusterRun) configureFeatures() {
	c := &r.config
	c.Kubernetes.Addon = r.addon.Status
	c.Kubernetes.Backends = r.addon.Backends
	c.Kubernetes.IsNode = r.addon.IsNode
	c.Flows.Services = r.addon.ServiceNames
	if r.foreign {
		c.Kubernetes.Refusal = errForeignPods
		r.addon.Foreign = true
	}
	if !r.env.Policies || c.Kubernetes.Off {
		c.Kubernetes.Off = true
		return
	}

	c.Kubernetes.Cluster = r.addon.Policies
	if host, port, err := net.SplitHostPort(c.Diagnostics.MetricsAddr); err == nil && port != policyMetricsPort {
		c.Kubernetes.PolicyMetricsAddr = net.JoinHostPort(host, policyMetricsPort)
	}
}
