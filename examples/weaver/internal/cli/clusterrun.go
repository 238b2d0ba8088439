package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"reflect"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/addon"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/clusterstate"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/ipam"
)

const (
	// apiTimeout limits a request to the API server while a new node starts.
	apiTimeout = 10 * time.Second
	// memberTimeout does the same for a node that has run before, whose pods wait for the daemon.
	memberTimeout = 500 * time.Millisecond
	// movedTimeout is how long such a node waits if it has probably moved to another cluster. It
	// allows for the start of kube-proxy, without which the API server's Service does not answer.
	movedTimeout = time.Minute

	// policyMetricsPort is the port of Weave Net's policy controller.
	policyMetricsPort = "6781"
	// authorityFile holds the CA certificates of the API server in every pod.
	authorityFile = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
)

// errForeignPods is the reason why a node with the state of another cluster takes no new pods.
var errForeignPods = errors.New("this node's network belongs to another cluster, and pods are still attached to it; drain or reboot the node")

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
	c.Bridge = cmp.Or(c.Bridge, host.DefaultBridge)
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
	if r.env.Init {
		config.Host = "" // a container that has run before has installed the files
	}
	return config
}

// patience returns how long the node waits for the API server, or 0 if it cannot start without an answer.
func (r *clusterRun) patience() time.Duration {
	stored, _ := r.config.Files().LoadAllocations() // the daemon reports a damaged file
	isMember := len(stored.Saved.Holdings) > 0

	switch {
	case !isMember && len(r.env.Peers) == 0:
		return 0
	case clusterstate.HasPods(r.config.Bridge), !isMember:
		return memberTimeout

	// If the node has moved and pods started now, they would get addresses of the previous cluster.
	case r.state.Authority == "":
		return apiTimeout
	case r.state.Authority != authority():
		return movedTimeout
	}
	return memberTimeout
}

// askAPIServer asks for the cluster and for the nodes to dial. A member of the network can do without
// an answer, because it knows both from its previous run.
func (r *clusterRun) askAPIServer(ctx context.Context) error {
	c := &r.config
	return awaitAnswer(ctx, r.patience(), c.Log, func(ctx context.Context) error {
		m, err := r.addon.Membership(ctx)
		if err != nil {
			return err
		}
		r.membership = &m

		if len(r.env.Peers) == 0 {
			c.Peers, _, err = r.addon.Peers(ctx)
			c.Resume = err != nil
		}
		return err
	})
}

// awaitAnswer repeats a request to the API server until it succeeds. If patience is not zero, it gives
// up after that time, and returns nil too.
func awaitAnswer(ctx context.Context, patience time.Duration, log *slog.Logger, request func(context.Context) error) error {
	const pause = time.Second
	begin := time.Now()

	for reported := ""; ; {
		limited, cancel := context.WithTimeout(ctx, min(cmp.Or(patience, apiTimeout), apiTimeout))
		err := request(limited)
		cancel()
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}

		if patience > 0 && time.Since(begin)+pause > patience {
			log.Warn("API server not responding; connecting to the nodes known from the previous run", "err", err)
			return nil
		}
		if reported != err.Error() {
			reported = err.Error()
			log.Warn("waiting for the API server", "err", err)
		}
		_ = backoff.Sleep(ctx, pause) // the next request notices a cancellation
	}
}

// authority returns a hash of the API server's CA certificates. Unlike the cluster's ID, it is known
// without the server. It is only a hint, because certificates are replaced, and clusters may share them.
func authority() string {
	text, _ := os.ReadFile(authorityFile) // without the file, no request succeeds either
	return fmt.Sprintf("%.16x", sha256.Sum256(text))
}

func (r *clusterRun) isForeign(m addon.Membership) bool {
	return r.state.IsForeign(m, clusterstate.HasPods(r.config.Bridge))
}

// leaveOtherCluster sets foreign state aside. If pods depend on that state, the daemon keeps it and
// stays in the other cluster's network.
func (r *clusterRun) leaveOtherCluster() error {
	c := &r.config
	if r.membership == nil || !r.isForeign(*r.membership) {
		return nil
	}

	if clusterstate.HasPods(c.Bridge) {
		r.foreign = true
		c.Peers = nil
		c.Resume = true
		return nil
	}

	old := r.state
	dir, err := r.state.SetAside(*c, r.env.WeaveNet)
	if err != nil {
		return fmt.Errorf("set aside the state of another cluster: %w", err)
	}
	c.Log.Warn("state of another cluster set aside", "peer", old.Peer, "cluster", old.Cluster, "dir", dir)
	return nil
}

// checkRanges refuses a pod range with which the node cannot work.
func (r *clusterRun) checkRanges(ctx context.Context) error {
	member, err := checkStoredRange(r.config)
	if err != nil && r.foreign {
		return errForeignPods
	}
	if err != nil {
		return err
	}

	_, noWeaveNet := os.Stat(r.env.WeaveNet)
	return checkServiceRange(ctx, r.addon, r.config, member || noWeaveNet == nil)
}

// record ties the node's state to a cluster. A failure does not stop the node, whose pods need the daemon.
func (r *clusterRun) record(m addon.Membership) {
	last := r.state.Record
	next := &r.state.Record
	next.Cluster = cmp.Or(m.Cluster, last.Cluster)
	next.Authority = authority()
	next.Leaf = m.Leaf
	if reflect.DeepEqual(last, *next) {
		return
	}

	if err := next.Save(r.config); err != nil {
		r.config.Log.Warn("node's cluster not recorded", "err", err)
	}
}

// inDoubt reports whether the daemon was started with state that is not known to belong to this cluster.
func (r *clusterRun) inDoubt() bool {
	return r.foreign || (r.membership == nil && r.state.Cluster == "")
}

// Belongs implements addon.Config.State. It restarts the daemon if that was started with outdated facts.
func (r *clusterRun) Belongs(m addon.Membership) bool {
	foreign := r.isForeign(m)
	if foreign && r.foreign && clusterstate.HasPods(r.config.Bridge) {
		return false
	}

	otherID := m.Cluster != "" && m.Cluster != r.state.Cluster
	if otherID || foreign || r.inDoubt() || m.Leaf != r.state.Leaf {
		r.config.Log.Info("restarting with the API server's facts about this node", "cluster", m.Cluster, "leaf", m.Leaf)
		r.membership = &m
		r.restart()
		return false
	}

	r.record(m)
	return true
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
	}
	if !r.env.Policies {
		return
	}

	c.Kubernetes.Cluster = r.addon.Policies
	if host, port, err := net.SplitHostPort(c.Diagnostics.MetricsAddr); err == nil && port != policyMetricsPort {
		c.Kubernetes.PolicyMetricsAddr = net.JoinHostPort(host, policyMetricsPort)
	}
}
