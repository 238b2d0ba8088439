package addon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

// Config configures an [Addon].
type Config struct {
	// Node is the name of this node. Required.
	Node string
	// API holds the API server's address and credentials. If it is nil, the pod's in-cluster
	// configuration is used.
	API *rest.Config
	// Control is the control socket of the daemon. Required.
	Control string
	// KeepPeers leaves the daemon's list of peers unchanged. Otherwise the daemon connects to the
	// cluster's nodes.
	KeepPeers bool
	// DialExternalIPs lets the daemon reach nodes in other networks. It dials a node's ExternalIP if the
	// InternalIP does not lead to that node. The daemon must have a password, and the nickname of each
	// daemon must be the name of its Node.
	DialExternalIPs bool
	// Host is the directory at which the host's file system is mounted. The CNI files are installed
	// below it, or not at all if it is empty.
	Host string
	// NoHairpin disables hairpin mode in the CNI configuration.
	NoHairpin bool
	// Expose is the host's overlay address, with a prefix length. If it is empty, the daemon
	// allocates the address.
	Expose string
	// State tells whether the daemon's stored state belongs to the cluster. If it is nil, that is assumed.
	//
	// [Addon.Run] calls Belongs when the API server first answers, and every few seconds until it returns true.
	// Until then, the daemon is neither connected to the cluster's nodes nor registered, and gets no policies.
	// Later calls announce possible changes, and their result is ignored.
	State interface{ Belongs(Membership) bool }
	// Foreign reports that the daemon keeps the network of another cluster for the pods that are still attached
	// to it, and refuses new pods. The add-on then installs the CNI files although the node is not ready, because
	// the runtime cannot remove those pods without them.
	Foreign bool
	// MayFound is called before this node claims the founding of the address ring. If it returns an
	// error, the node claims nothing. It may be nil.
	MayFound func() error
	// Log receives log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// Addon connects a node's daemon to the Kubernetes API server.
type Addon struct {
	Config
	api       client
	daemon    *api.Client
	health    *health
	installer *installer
	admitted  chan struct{} // closed when State.Belongs has returned true
	changed   chan struct{} // the daemon's targets may have changed
}

// New returns an Addon. It does not connect yet.
func New(c Config) (*Addon, error) {
	if c.Node == "" || c.Control == "" {
		return nil, errors.New("addon: Node and Control are required")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.API == nil {
		var err error
		if c.API, err = rest.InClusterConfig(); err != nil {
			return nil, fmt.Errorf("addon: %w", err)
		}
	}
	a := &Addon{Config: c, daemon: api.NewClient(c.Control), health: &health{}, admitted: make(chan struct{})}
	a.changed = make(chan struct{}, 1)
	a.installer = &installer{host: c.Host, hairpin: !c.NoHairpin, negotiate: true, probed: map[string][]string{}}
	observed := rest.CopyConfig(c.API)
	observed.Wrap(func(next http.RoundTripper) http.RoundTripper { return observer{next, a} })
	var err error
	a.api, err = newClient(observed)
	return a, err
}

const (
	firstRetry = time.Second
	lastRetry  = 30 * time.Second
	// daemonRetry is the longest pause while the add-on waits for the daemon.
	daemonRetry = 2 * time.Second
)

// Run runs the add-on until ctx is canceled. It retries while the API server or the daemon is
// unavailable.
func (a *Addon) Run(ctx context.Context) error {
	nodes := newNodes(a)
	a.health.update(func(h *healthState) { h.nodes = nodes.list })
	var parts sync.WaitGroup
	defer parts.Wait()
	parts.Go(func() { nodes.informer.RunWithContext(ctx) })
	parts.Go(func() { nodes.keepConditions(ctx) })
	parts.Go(func() { nodes.join(ctx) })

	if a.Foreign {
		a.Log.Warn("waiting for the pods of another cluster to be removed", "node", a.Node)
		a.persist(ctx, "CNI files not installed", a.install)
		a.monitor(ctx)
		return nil
	}

	a.awaitDaemon(ctx)
	a.persist(ctx, notReadyMessage, func(ctx context.Context) error {
		err := a.install(ctx)
		a.health.update(func(h *healthState) { h.notReady, h.prepared = err, err == nil })
		return err
	})
	if ctx.Err() != nil {
		return nil
	}

	a.Log.Info("node is ready for pods", "node", a.Node)
	chans.Wake(nodes.prepared)
	a.monitor(ctx)
	return nil
}

// join keeps the daemon connected to the cluster's nodes and registered, until ctx is canceled.
func (n *nodes) join(ctx context.Context) {
	if !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return
	}

	var parts sync.WaitGroup
	defer parts.Wait()
	if n.State != nil {
		parts.Go(func() { n.followMembership(ctx) })
	}
	if n.awaitAdmission(ctx) {
		parts.Go(func() { n.follow(ctx) })
		n.reclaim(ctx)
	}
}

// persist repeats a task until it succeeds.
func (a *Addon) persist(ctx context.Context, failure string, task func(context.Context) error) {
	a.repeat(ctx, lastRetry, failure, task)
}

// repeat is like persist, but pauses for at most the given time between attempts.
func (a *Addon) repeat(ctx context.Context, longest time.Duration, failure string, task func(context.Context) error) {
	reported, retry := "", backoff.Delay{Min: firstRetry, Max: longest}
	for ctx.Err() == nil {
		err := task(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		if reported != err.Error() && !errors.Is(err, api.ErrNoDaemon) { // it is starting
			reported = err.Error()
			a.Log.Warn(failure, "err", err)
		}
		_ = backoff.Sleep(ctx, retry.Next())
	}
}

const notReadyMessage = "node not ready for pods yet"

// awaitDaemon waits until a pod that starts now gets a working network. Asking the local daemon is
// cheap, so the pauses stay short however long the wait is.
func (a *Addon) awaitDaemon(ctx context.Context) {
	a.repeat(ctx, daemonRetry, notReadyMessage, func(ctx context.Context) error {
		err := a.prepare(ctx)
		a.health.update(func(h *healthState) { h.notReady = err })
		return err
	})
}

// prepare gives the host its overlay address, and returns an error unless the daemon is ready.
func (a *Addon) prepare(ctx context.Context) error {
	if a.Expose != "" {
		if refused, err := a.daemon.WeaveNet(ctx, http.MethodPut, "/ip/weave:expose/"+a.Expose); err != nil || refused != "" {
			a.Log.Warn("host address not reserved", "addr", a.Expose, "err", cmp.Or(refused, fmt.Sprint(err)))
		}
		if _, err := a.daemon.WeaveNet(ctx, http.MethodPost, "/expose/"+a.Expose); err != nil {
			return err
		}
	}
	if err := a.daemon.Ready(ctx); err != nil {
		r, _ := a.daemon.ReportOf(ctx, api.Query{Allocation: true, Problems: true}) // empty if there is no answer
		if noRing := a.health.get().noRing; noRing != nil {
			err = noRing
		} else if r.IPAM != nil && r.IPAM.NotGiving != "" {
			err = fmt.Errorf("%w; address allocation: %s", err, r.IPAM.State)
		}
		if r.Policies != nil && len(r.Policies.Faults) > 0 {
			err = fmt.Errorf("%w; %s", err, strings.Join(r.Policies.Faults, "; "))
		}
		return err
	}
	if r, err := a.daemon.ReportOf(ctx, api.Query{Bridge: true}); err == nil && len(r.Bridge.Addresses) > 0 {
		addrs := map[string]string{kube.OverlayAddressAnnotation: r.Bridge.Addresses[0].Addr().String()}
		if i := slices.IndexFunc(r.Bridge.Addresses, func(p netip.Prefix) bool { return p.Addr().Is6() && p.Addr().IsGlobalUnicast() }); i >= 0 {
			addrs[kube.OverlayAddress6Annotation] = r.Bridge.Addresses[i].Addr().String()
		}
		a.health.update(func(h *healthState) { h.overlayAddrs = addrs })
	}
	return nil
}

// install installs the CNI files.
func (a *Addon) install(ctx context.Context) error {
	if a.Host == "" {
		return nil
	}
	if err := installPlugin(a.Host); err != nil {
		return err
	}
	return a.refreshFiles(ctx)
}
