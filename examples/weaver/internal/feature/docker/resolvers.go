package docker

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	engine "github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/host/namespace"
)

const (
	// Before version 28, Docker creates a container's namespace only after it has called the driver. It
	// then needs tens of milliseconds to configure the namespace, in which the server has to start.
	namespacePoll, namespaceTimeout = 2 * time.Millisecond, 30 * time.Second
	// goneInterval is how often a server checks that its container exists, in case Docker has not told us.
	goneInterval = 10 * time.Second
)

// resolvers runs a DNS server in each container that has an endpoint. A nil resolvers does nothing.
type resolvers struct {
	core      *core.Services
	known     *knownNetworks
	domain    string // in lower case, with the trailing dot
	log       *slog.Logger
	endpoints sync.Map // the engine.Endpoint of each port

	ctx     context.Context // ends with close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu         sync.Mutex
	containers map[string]*resolver // by the path that Docker has given to the namespace
}

// resolver is the DNS server of one container.
type resolver struct {
	stop context.CancelFunc
	ns   namespace.Ref // guarded by resolvers.mu; the identity is zero until the namespace exists
}

// replaced reports whether the path no longer leads to the namespace in which the server runs.
func (s *resolver) replaced() bool { return !s.ns.Identity.IsZero() && s.ns.Gone() }

func newResolvers(s *core.Services, known *knownNetworks) *resolvers {
	r := &resolvers{core: s, known: known, domain: s.Names.Domain(), log: s.Log, containers: map[string]*resolver{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// add starts the server for a container, unless it is running. If the namespace
// exists, the server is in place when add returns.
func (r *resolvers) add(netns string) {
	if r == nil || netns == "" {
		return
	}
	r.mu.Lock()
	old := r.containers[netns]
	if old != nil && !old.replaced() || r.ctx.Err() != nil {
		r.mu.Unlock()
		return
	} else if old != nil {
		old.stop()
	}
	ctx, stop := context.WithCancel(r.ctx)
	server := &resolver{stop: stop, ns: namespace.Ref{Path: netns}}
	r.containers[netns] = server
	attempted := make(chan struct{})
	r.running.Go(func() {
		done := sync.OnceFunc(func() { close(attempted) })
		if err := r.serve(ctx, netns, server, done); err != nil && ctx.Err() == nil {
			r.log.Warn("container needs --dns to resolve names on other hosts", "netns", netns, "err", err)
		}
		stop()
		r.mu.Lock()
		if r.containers[netns] == server {
			delete(r.containers, netns)
		}
		r.mu.Unlock()
		done()
	})
	r.mu.Unlock()
	<-attempted
}

// serve runs the server of a container. It calls attempted as soon as the caller need not wait any longer.
func (r *resolvers) serve(ctx context.Context, netns string, server *resolver, attempted func()) error {
	ns, err := namespace.Open(netns)
	for end := time.Now().Add(namespaceTimeout); errors.Is(err, namespace.ErrNotFound) && ctx.Err() == nil && time.Now().Before(end); {
		attempted()
		time.Sleep(namespacePoll)
		ns, err = namespace.Open(netns)
	}
	if err != nil {
		return err
	}
	defer ns.Close()
	id, err := ns.Identity()
	if err != nil {
		return err
	}
	r.mu.Lock()
	server.ns.Identity = id
	r.mu.Unlock()
	r.core.Ext.Endpoints.Appeared(server.ns)
	run, err := serveContainer(r.core, ns, client{r, id})
	if err != nil {
		return err
	}
	attempted()
	r.running.Go(func() { // the server's sockets would keep the namespace and its interfaces alive
		for backoff.Sleep(ctx, goneInterval) == nil && !server.replaced() {
		}
		server.stop()
	})
	return run(ctx)
}

// describe records Docker's settings for the endpoint with a port, and starts the container's server.
func (r *resolvers) describe(port string, e engine.Endpoint) {
	if r != nil {
		r.endpoints.Store(port, e)
		r.add(e.NetNS)
	}
}

// prune forgets an endpoint that was removed, and stops the container's server if it has no endpoints left.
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
		delete(r.containers, netns)
	}
}

func (r *resolvers) hasEndpoints(ns namespace.Ref) bool {
	if !ns.Identity.IsZero() {
		return len(r.core.Ext.Endpoints.InNamespace(ns.Identity)) > 0
	}
	// Docker has not created the namespace yet, so there is only the path.
	return r.core.Ext.Endpoints.Awaits(ns.Path)
}

func (r *resolvers) close() error {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.running.Wait()
	return nil
}
