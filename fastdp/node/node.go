package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host/quota"
	"github.com/overweave/overweave/fastdp/node/internal/adopt"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/conflicts"
	"github.com/overweave/overweave/fastdp/node/internal/declared"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/hosts"
	"github.com/overweave/overweave/fastdp/node/internal/identity"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/nameservice"
	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/settings"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/targets"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/mesh"
)

// A Node is a host on the overlay network. It is safe for concurrent use.
type Node struct {
	// constant after Join
	settings     Settings
	log          *slog.Logger
	machine      *machine.Machine
	store        *store.Store
	files        *handover.Store // nil without Config.Handover
	identity     identity.Identity
	host         machine.Host
	tunnels      *tunnels.Engine
	fallback     string // why the tunnels are not used, apart from the host's reasons
	engines      *compose.Engines
	pools        overlayip.Pools
	targets      *targets.List
	hostAddrs    *hostaddr.Set
	dns          *nameservice.Service
	attachments  *attach.Manager
	rules        *rules.Manager
	restrictions *routing.Restrictions
	routes       *routing.Manager // nil without IPv4
	declared     *declared.Manager
	conflicts    *conflicts.Monitor
	quota        *quota.Keeper // nil on a simulated host
	changes      settings.Changes
	hosts        *hosts.Tracker
	announced    *settings.Peers
	unguarded    unguardedIDs
	terms        nodeext.Terms
	lab          bool // a missing password is no problem
	supervised   bool // see nodeext.Options
	found        adopt.Inventory
	leftovers    []hostaddr.Leftover
	hooks        []Hooks
	watchers     *watchers
	ipv6Off      string         // why IPv6 is not used although it is configured
	closers      []func() error // called in reverse order

	done    chan struct{} // closed when all goroutines have exited
	failure error         // valid when done is closed
	close   func() error
	retired atomic.Bool // Leave has succeeded

	attachStats attachStats

	mu       sync.Mutex      // guards serving, and orders requests.Add before requests.Wait
	serving  context.Context // nil until the node runs; canceled when it begins to stop
	requests sync.WaitGroup
}

// Join starts a node. It returns as soon as the host is wired, without waiting for peers. The context applies
// only to Join itself; call [Node.Close] to stop the node. If Join fails, it reverts its changes to the host.
func Join(ctx context.Context, c Config) (*Node, error) {
	m, err := machine.Of(&c.machineField)
	if err != nil {
		return nil, err
	}
	options, err := c.options(m)
	if err = cmp.Or(err, c.checkAccess(), ctx.Err()); err != nil {
		return nil, err
	}
	n := &Node{
		machine:    m,
		terms:      options.Terms,
		lab:        options.Lab || m.Underlay != nil,
		supervised: options.Supervised,
		log:        cmp.Or(c.Log, slog.New(slog.DiscardHandler)),
		done:       make(chan struct{}),
		watchers:   newWatchers(),
	}
	if n.settings, err = c.settings(); err != nil {
		return nil, err
	}
	if err := n.settings.checkUplinkRate(options.Terms); err != nil {
		return nil, err
	}

	b := &builder{Node: n, config: c, options: options}
	if options.DryRun != nil {
		err := b.dryRun()
		return nil, errors.Join(explain(err, options.Terms), n.release())
	}

	if err := b.build(); err != nil {
		close(n.done) // Setup may have started a watcher
		return nil, errors.Join(explain(err, options.Terms), n.release())
	}
	n.start()
	return n, nil
}

// start runs the node. When it is closed or a part fails, the requests and the host's maintenance stop first,
// because they use the engines.
func (n *Node) start() {
	enginesCtx, stopEngines := context.WithCancel(context.Background())
	engines := group.New(enginesCtx)
	ctx, stop := context.WithCancel(engines.Context())
	n.close = sync.OnceValue(func() error {
		if n.retired.Load() && n.checkOpen() == nil {
			n.leaveMesh()
		}
		stop()
		<-n.done
		return errors.Join(n.failure, n.release())
	})
	keeper := &hostaddr.Keeper{Set: n.hostAddrs, Self: n.identity.Name, Expose: n.settings.Expose, Pools: n.pools, Names: n.dns.Table, Log: n.log}
	former := keeper.Former() // before requests can allocate more

	front := group.New(ctx)
	n.dns.Start(front.Service) // it answers its last queries while the engines still run
	n.mu.Lock()
	n.serving = front.Context()
	n.mu.Unlock()

	n.startEngines(engines) // only now, because the router also runs the host's tasks
	front.Service("underlay routes", n.hostAddrs.Run)
	front.Service("workloads", n.attachments.Run)
	front.Service("access rules", func(ctx context.Context) error { return n.rules.Run(ctx, n.deniedHook()) })
	if n.routes != nil {
		front.Service("subnet routes", n.routes.Run)
	}
	if n.quota != nil {
		front.Service("shares of kernel tables", n.quota.Run)
	}
	front.Service("conflicts", n.conflicts.Run)
	front.Service("problems", n.pollProblems)
	front.Task("extra addresses", n.attachments.Extras.Run)
	front.Task("handover", n.dropUnclaimed)
	front.Task("leftover interfaces", n.settleLeftovers)
	front.Service("host address", func(ctx context.Context) error { return keeper.Run(ctx, former) })
	go func() {
		defer close(n.done)
		err := front.Wait()
		n.mu.Lock() // serving is canceled, so no request starts after this
		stop()
		n.mu.Unlock()
		n.requests.Wait()
		announced := n.prepareStop()
		if n.settings.Ephemeral && announced && err == nil && engines.Context().Err() == nil {
			n.leaveAsEphemeral(enginesCtx)
		}
		stopEngines()
		n.failure = errors.Join(err, engines.Wait())
		if duplicate, ok := errors.AsType[*mesh.DuplicateError](n.failure); ok {
			n.failure = fmt.Errorf("join the mesh: %w", duplicate) // without the data plane's remedy
		}
		if errors.Is(n.failure, mesh.ErrNameTaken) {
			n.failure = n.identity.Yield(n.failure, len(n.found.Adopted)+len(n.found.Foreign) > 0, n.hostAddrs.RemoveAll)
		}
	}()
}

func (n *Node) startEngines(g *group.Group) {
	e := n.engines
	g.Service("state file", n.store.Run)
	e.Start(g.Task) // the mesh ends early after Leave
	g.Task("settings", n.announced.Run)
	g.Task("movable workloads", n.attachments.Directory.Run)
	g.Task("addresses", n.hosts.Run)
	g.Task("peers", func(ctx context.Context) error {
		return targets.CheckStart(ctx, e.Router, n.supervised, func() bool { return len(n.workloadSubnets()) > 0 }) // a waiting request does not count
	})
}

var errNotRunning = errors.New("the node is not running yet; call this method after Join has returned")

// do runs a request that changes the node. Stopping the node cancels the request and waits for it.
func (n *Node) do(ctx context.Context, request func(context.Context) error) error {
	n.mu.Lock()
	serving := n.serving
	err := checkServing(serving)
	if err == nil {
		n.requests.Add(1)
	}
	n.mu.Unlock()
	if err != nil {
		return err
	}
	defer n.requests.Done()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(serving, cancel)()
	if err := request(ctx); err != nil {
		return cmp.Or(checkServing(serving), err)
	}
	return nil
}

// checkServing returns an error unless the node is running. The error of a node that has failed includes the cause.
func checkServing(serving context.Context) error {
	switch {
	case serving == nil:
		return errNotRunning
	case serving.Err() == nil:
		return nil
	}
	return stoppedError{context.Cause(serving)}
}

type stoppedError struct{ cause error }

func (e stoppedError) Unwrap() []error { return []error{net.ErrClosed, e.cause} }

func (e stoppedError) Error() string {
	if e.cause == context.Canceled {
		return "the node has stopped"
	}
	return "the node has stopped: " + e.cause.Error()
}

// checkOpen returns an error if the node has stopped.
func (n *Node) checkOpen() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.serving == nil {
		return nil
	}
	return checkServing(n.serving)
}

// Wait waits until the node fails, and returns the cause. It returns nil if ctx is canceled or the node is closed.
//
// A node without workloads fails if all of its peers refuse it in the first seconds. The error then wraps
// [mesh.ErrPassword] or [mesh.ErrNameTaken]. A name is taken if the host is a copy of a running host. Unless it
// has workloads, the node then stores a new name, so the next Join succeeds.
func (n *Node) Wait(ctx context.Context) error {
	select {
	case <-n.done:
		return n.failure
	case <-ctx.Done():
		return nil
	}
}

// Close stops the node, and waits for its goroutines. The workloads stay attached. The bridge and its firewall
// rules are removed only if there are no workloads and the host has no address on the overlay; see [Reset].
//
// The host keeps its address ranges, unless it has called [Node.Leave] or is [Settings.Ephemeral].
//
// If the node had failed, Close returns the cause. Close is idempotent. Afterwards, the errors of methods that
// change the node wrap [net.ErrClosed].
func (n *Node) Close() error {
	if n.close == nil {
		return errNotRunning
	}
	return n.close()
}

func (n *Node) release() (err error) {
	for _, f := range slices.Backward(n.closers) {
		err = errors.Join(err, compose.IgnoreClosed(f()))
	}
	return err
}
