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
	containers map[string]*context.CancelFunc // stops the server; by the path of the namespace
}

func newResolvers(s *core.Services, known *knownNetworks) *resolvers {
	r := &resolvers{core: s, known: known, domain: s.Names.Domain(), log: s.Log, containers: map[string]*context.CancelFunc{}}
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
	if r.containers[netns] != nil || r.ctx.Err() != nil {
		r.mu.Unlock()
		return
	}
	ctx, stop := context.WithCancel(r.ctx)
	r.containers[netns] = &stop
	attempted := make(chan struct{})
	r.running.Go(func() {
		done := sync.OnceFunc(func() { close(attempted) })
		if err := r.serve(ctx, netns, stop, done); err != nil && ctx.Err() == nil {
			r.log.Warn("container needs --dns to resolve names on other hosts", "netns", netns, "err", err)
		}
		stop()
		r.mu.Lock()
		if r.containers[netns] == &stop {
			delete(r.containers, netns)
		}
		r.mu.Unlock()
		done()
	})
	r.mu.Unlock()
	<-attempted
}

// serve runs the server of a container. It calls attempted as soon as the caller need not wait any longer.
func (r *resolvers) serve(ctx context.Context, netns string, stop, attempted func()) error {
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
	r.core.Ext.Containers.Refresh() // the namespace may not have existed until now
	run, err := serveContainer(r.core, ns, client{r, netns})
	if err != nil {
		return err
	}
	attempted()
	r.running.Go(func() { // the server's sockets would keep the namespace and its interfaces alive
		for backoff.Sleep(ctx, goneInterval) == nil && !namespace.Gone(netns) {
		}
		stop()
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
	if stop := r.containers[netns]; stop != nil && len(r.core.Ext.Endpoints.InNamespace(netns)) == 0 {
		(*stop)()
		delete(r.containers, netns)
	}
}

func (r *resolvers) close() error {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.running.Wait()
	return nil
}
