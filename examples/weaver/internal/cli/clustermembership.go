package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"reflect"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/clusterstate"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

// This file has the part of a clusterRun that matches the node's state with the API server's cluster.

const (
	// apiTimeout limits a request to the API server while a new node starts.
	apiTimeout = 10 * time.Second
	// memberTimeout does the same for a node that has run before, whose pods wait for the daemon.
	memberTimeout = 500 * time.Millisecond
	// movedTimeout is how long such a node waits if it has probably moved to another cluster. It
	// allows for the start of kube-proxy, without which the API server's Service does not answer.
	movedTimeout = time.Minute

	// authorityFile holds the CA certificates of the API server in every pod.
	authorityFile = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
)

// errForeignPods is the reason why a node with the state of another cluster takes no new pods.
var errForeignPods = errors.New("this node's network belongs to another cluster, and pods are still attached to it; " +
	"the kubelet removes the pods that this cluster does not know, and `crictl pods` lists the rest")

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
		r.keepOtherNetwork()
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

// keepOtherNetwork configures the daemon for the network of the cluster that the node has left. The daemon
// must start even if the new cluster has other settings, because no pod can be removed without it.
func (r *clusterRun) keepOtherNetwork() {
	c := &r.config
	r.foreign = true
	c.Peers = nil
	c.Resume = true

	if old := r.state.Range; old.IsValid() && old != c.Range {
		c.Range = old
		c.DefaultSubnet = old
	}

	// The old password is gone, and the pods' traffic must not leave the node unencrypted. With a password
	// that nobody shares, the daemon connects to no peer. It listens only on loopback, because a new node
	// exits if its only target has another password. The new cluster's --min-security none does not apply
	// to the old network.
	closed := c.Config
	closed.MinSecurity = mesh.SecurityPAKE
	if security.CheckPrevious(closed) != nil {
		c.Password = []byte(rand.Text())
		c.MinSecurity = mesh.SecurityPAKE
		c.Host = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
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
