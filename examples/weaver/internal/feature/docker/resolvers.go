package docker

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const (
	// Before version 28, Docker creates a container's namespace only after it has called the driver. It
	// then needs tens of milliseconds to configure the namespace, in which the relay has to start.
	namespacePoll, namespaceTimeout = 2 * time.Millisecond, 30 * time.Second
	// goneInterval is how often a relay checks that its container exists, in case Docker has not told us.
	goneInterval = 10 * time.Second
	// parallelRestores is how many relays start at a time. Writing a table mostly waits for the kernel.
	parallelRestores = 16
)

// resolvers runs a DNS relay in each container that has an endpoint. A nil resolvers does nothing.
type resolvers struct {
	core      Daemon
	known     *knownNetworks
	domain    string // in lower case, with the trailing dot
	log       *slog.Logger
	files     *handover.Store // may be nil
	endpoints sync.Map        // the engine.Endpoint of each port

	ctx     context.Context // ends with close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu         sync.Mutex
	containers map[string]*resolver // by the path that Docker has given to the namespace
}

// resolver is the DNS relay of one container.
type resolver struct {
	ctx   context.Context
	stop  context.CancelFunc
	ended chan struct{} // closed when the relay has stopped
	ns    namespace.Ref // guarded by resolvers.mu; the identity is zero until the namespace exists
}

// replaced reports whether the path no longer leads to the namespace in which the relay runs.
func (s *resolver) replaced() bool { return !s.ns.Identity.IsZero() && s.ns.Gone() }

func newResolvers(s Daemon, known *knownNetworks, files *handover.Store) *resolvers {
	r := &resolvers{core: s, known: known, domain: s.Names().Domain(), log: s.Log(), files: files, containers: map[string]*resolver{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// restore starts the relays of the containers that were running before the daemon started. It does not need Docker,
// which may be slow to list the containers, or down.
func (r *resolvers) restore() {
	if r == nil {
		return
	}
	describeBy := time.Now().Add(describeTime)
	var adding errgroup.Group
	adding.SetLimit(parallelRestores)
	for _, att := range r.core.Attachments().List() {
		if overlayip.ParseOwner(att.ID).Kind == overlayip.DockerEndpoint && !namespace.Gone(att.NetNS) {
			adding.Go(func() error {
				r.start(att.NetNS, describeBy)
				return nil
			})
		}
	}
	_ = adding.Wait() // start logs its errors
	dnsrelay.DropUnused(r.files)
}

// add starts the relay for a container, unless it is running. If the namespace
// exists, the relay is in place when add returns.
func (r *resolvers) add(netns string) { r.start(netns, time.Time{}) }

// start is like add, and sets containerDNS.describeBy.
func (r *resolvers) start(netns string, describeBy time.Time) {
	if r == nil || netns == "" {
		return
	}
	r.mu.Lock()
	old := r.containers[netns]
	if old != nil && old.ctx.Err() == nil && !old.replaced() || r.ctx.Err() != nil {
		r.mu.Unlock()
		return
	}
	server := &resolver{ns: namespace.Ref{Path: netns}, ended: make(chan struct{})}
	server.ctx, server.stop = context.WithCancel(r.ctx)
	r.containers[netns] = server
	attempted := make(chan struct{})
	r.running.Go(func() {
		done := sync.OnceFunc(func() { close(attempted) })
		defer done()
		defer close(server.ended)
		if old != nil { // it would remove the table of the new relay
			old.stop()
			<-old.ended
		}
		if err := r.serve(netns, server, describeBy, done); err != nil && server.ctx.Err() == nil {
			r.log.Warn("container needs --dns to resolve names on other hosts", "netns", netns, "err", err)
		}
		server.stop()
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.containers[netns] == server {
			delete(r.containers, netns)
		}
	})
	r.mu.Unlock()
	<-attempted
}

// serve runs the relay of a container. It calls attempted as soon as the caller need not wait any longer.
func (r *resolvers) serve(netns string, server *resolver, describeBy time.Time, attempted func()) error {
	ctx := server.ctx
	ns, err := namespace.Identify(netns)
	for end := time.Now().Add(namespaceTimeout); errors.Is(err, namespace.ErrNotFound) && ctx.Err() == nil && time.Now().Before(end); {
		attempted()
		time.Sleep(namespacePoll)
		ns, err = namespace.Identify(netns)
	}
	if err != nil {
		return err
	}
	r.mu.Lock()
	server.ns = ns
	r.mu.Unlock()
	r.core.Ext().Endpoints.Appeared(ns.Path, nodeext.NamespaceID(ns.Identity))
	names, err := newContainerDNS(r.core, client{r, ns.Identity}, describeBy)
	if err != nil {
		return err
	}
	relay, err := dnsrelay.Open(dnsrelay.Config{
		NetNS: ns, Server: confine.DockerResolver, Overlay: dnsrelay.OverlayOf(r.core), Respond: names.respond, Files: r.files,
	})
	if err != nil {
		return err
	}
	attempted()
	for backoff.Sleep(ctx, goneInterval) == nil && !ns.Gone() { // the relay's sockets would keep the namespace and its interfaces alive
	}
	if r.ctx.Err() != nil {
		relay.Suspend()
	} else {
		relay.Close()
	}
	return nil
}

// describe records Docker's settings for the endpoint with a port, and starts the container's relay.
func (r *resolvers) describe(port string, e engine.Endpoint) {
	if r != nil {
		r.endpoints.Store(port, e)
		r.add(e.NetNS)
	}
}

// prune forgets an endpoint that was removed, and stops the container's relay if it has no endpoints left.
func (r *resolvers) prune(removed api.Attachment) {
	if r == nil {
		return
	}
	netns := removed.NetNS
	r.endpoints.Delete(removed.Port)
	r.mu.Lock()
	defer r.mu.Unlock()
	if server := r.containers[netns]; server != nil && !r.hasEndpoints(server.ns) {
		server.stop()
	}
}

func (r *resolvers) hasEndpoints(ns namespace.Ref) bool {
	if !ns.Identity.IsZero() {
		return len(r.core.Ext().Endpoints.InNamespace(nodeext.NamespaceID(ns.Identity))) > 0
	}
	// Docker has not created the namespace yet, so there is only the path.
	return r.core.Ext().Endpoints.Awaits(ns.Path)
}

func (r *resolvers) close() error {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.running.Wait()
	return nil
}
