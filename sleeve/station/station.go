package station

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// A Node is a running station. It is safe for concurrent use.
type Node struct {
	// These fields do not change after Join.
	cfg     Config
	peer    peer.Name
	addr    netip.Prefix // IPv4, unless the network has only IPv6
	addr6   netip.Prefix // zero without IPv6
	listens netip.AddrPort

	engines *compose.Engines
	port    *netstack.Port
	sw      *vswitch.Switch
	router  *mesh.Router
	orders  *keyring.Manager
	store   *ipam.BoltStore      // nil without Config.Dir
	ipam    *ipam.Allocator      // nil without IPv4
	ipam6   *ipam.BlockAllocator // nil without IPv6
	names   *dns.Table

	networks *network.Registry               // nil without IPv4
	joined   atomic.Pointer[network.Network] // nil in the default network
	routing  sync.Mutex                      // held by applyRoutes

	hostname    atomic.Pointer[string] // including the domain; nil until the station has a name
	nameChanged chan struct{}          // signals that an entry for hostname was added or removed

	parts   *errgroup.Group
	done    <-chan struct{}    // closed when the engines must stop
	stop    context.CancelFunc // stops all engines
	closing sync.Once
	err     error // the result of Close
}

// Join joins or creates a network, and returns once the station has an address and a name. The
// context applies only to joining; call [Node.Close] to leave.
//
// The error wraps [mesh.ErrPassword] if the password is wrong, [mesh.ErrNoPAKE] if the peers run
// Weave Net and Config.MinSecurity does not admit them, [ErrNameTaken] if another host has the name,
// and [ipam.ErrExhausted] if no address is free. If ctx is canceled first, the error
// wraps the context's error and explains why no peer could be reached.
func Join(ctx context.Context, c Config) (*Node, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("station: %w", err)
	}
	c.host = simulated.FromContext(ctx)
	var a attempt
	for {
		n, err := a.join(ctx, c)
		switch {
		case err == nil:
			return n, nil
		case errors.Is(err, mesh.ErrNameTaken) && c.Dir == "" && !a.random: // another machine derived the same peer name
			a.random = true
		case errors.Is(err, errNoRing) && !a.found:
			a.found = true
		default:
			return nil, fmt.Errorf("station: %w", err)
		}
	}
}

// attempt holds the options that Join changes when it retries.
type attempt struct {
	random bool // use a random peer name instead of the derived name
	found  bool // create the address ring
}

func (a attempt) join(ctx context.Context, c Config) (*Node, error) {
	n := &Node{cfg: c, nameChanged: make(chan struct{}, 1)}
	if err := n.open(ctx, a); err != nil {
		return nil, err
	}
	running := n.run()
	if err := n.enter(ctx); err != nil {
		closeErr := n.Close()
		if errors.Is(closeErr, mesh.ErrNameTaken) { // this is the cause of err
			return nil, closeErr
		}
		return nil, errors.Join(err, closeErr)
	}
	if n.ipam != nil {
		n.parts.Go(n.failIfAddressLost)
	}
	n.parts.Go(func() error { return n.defendName(running) })
	return n, nil
}

// open creates the sockets and the engines, but does not start them.
func (n *Node) open(ctx context.Context, a attempt) (err error) {
	s, err := n.cfg.listen()
	if err != nil {
		return err
	}
	n.listens = s.Addr()
	closers := []func() error{s.Close}
	defer func() {
		if errors.Is(err, ipam.ErrCorrupt) {
			err = fmt.Errorf("%w; restore %s from a backup, or delete it", err, n.storePath())
		}
		for i := len(closers) - 1; err != nil && i >= 0; i-- {
			err = errors.Join(err, closers[i]())
		}
	}()
	n.peer = n.cfg.derivedName(ctx, n.listens.Port())
	if a.random {
		n.peer = peer.StationName(peer.Random())
	}
	if n.cfg.Dir != "" {
		if err := n.openStore(); err != nil {
			return err
		}
		closers = append(closers, n.store.Close)
	}
	if n.port, err = netstack.Open(netstack.Config{MAC: n.peer.Bytes(), MTU: n.cfg.MTU, Accept: n.accepts}); err != nil {
		return err
	}
	closers = append(closers, n.port.Close)
	return n.compose(s, a.found || len(n.cfg.Peers) == 0)
}

func (n *Node) openStore() (err error) {
	if err := os.MkdirAll(n.cfg.Dir, 0o700); err != nil {
		return err
	}
	if n.peer, err = storedName(n.cfg.Dir); err != nil {
		return err
	}
	n.store, err = ipam.OpenStore(n.storePath())
	return err
}

func (n *Node) storePath() string { return filepath.Join(n.cfg.Dir, "ipam.db") }

// compose builds the engines. If found is true, this station creates the address ring.
func (n *Node) compose(s *compose.Sockets, found bool) error {
	c := &n.cfg
	key, err := c.identityKey()
	if err != nil {
		return err
	}
	n.router, err = compose.NewRouter(s, mesh.Config{
		Name: n.peer, Nickname: cmp.Or(c.Hostname, machineLabel()), Targets: c.Peers, IdentityKey: key, Leaf: c.Leaf,
		Password: []byte(c.Password), Passwords: toBytes(c.MorePasswords), MinSecurity: c.MinSecurity,
		Plaintext: c.Plaintext, AllowWeakPassword: c.AllowWeakPassword, Log: c.Log,
	})
	if err != nil {
		return err
	}

	e, err := compose.New(
		dataplane.Config{Router: n.router, Host: dataplane.PortHost(n.port), Log: c.Log},
		compose.Underlay{Sockets: s, Uplinks: new(defaultRoutes), PortMapping: c.PortMapping, UplinkRate: c.UplinkRate},
	)
	if err != nil {
		return err
	}

	config := compose.Config{
		PreferNear: c.PreferNear,
		IPAM:       ipam.Config{Bootstrap: ipam.Observer(), NoSpares: true},
		Names:      dns.Config{Domain: c.Domain, Hold: -1, OnName: n.onName},
		Networks:   network.Config{OnRoutes: n.applyRoutes},
	}
	if found {
		config.IPAM.Bootstrap = ipam.Consensus(1)
	}
	if n.store != nil {
		config.IPAM.Store = n.store

		// A station needs only its own network, which it creates again if no peer remembers it.
		config.Networks.Store = new(record.MemStore)
	}
	if c.Network.Addr().Is4() {
		config.IPAM.Universe = c.Network
	}
	if c.IPv6 { // the address follows from the peer name, so it needs no store
		config.IPAM6 = &ipam.BlockConfig{Range: c.Network6}
	}
	if err := e.AddControlPlane(config); err != nil {
		return err
	}
	n.engines = e
	n.sw = e.Switch
	n.names = e.Names
	n.ipam, n.ipam6, n.networks = e.IPAM, e.IPAM6, e.Networks
	n.orders, err = c.newManager(n.router)
	if err != nil {
		return errors.Join(err, n.networks.Close())
	}
	return nil
}

// run starts the engines. If any engine fails, all of them stop, and the returned context is canceled.
func (n *Node) run() context.Context {
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	n.parts, ctx = errgroup.WithContext(ctx)
	n.done = ctx.Done()
	n.engines.Start(func(_ string, run func(context.Context) error) { n.parts.Go(func() error { return run(ctx) }) })
	n.parts.Go(func() error { return n.orders.Run(ctx) })
	return ctx
}

// explain adds the remedy to the failure of a station that is a copy of another running peer.
func (n *Node) explain(err error) error {
	duplicate, ok := errors.AsType[*mesh.DuplicateError](err)
	switch {
	case !ok:
		return err
	case n.cfg.Dir != "":
		return fmt.Errorf("%w; if %s was copied from that peer, delete it", duplicate, n.cfg.Dir)
	}
	return duplicate
}

// enter waits for a peer, and gets an address and a name.
func (n *Node) enter(ctx context.Context) (err error) {
	if len(n.cfg.Peers) > 0 {
		if err := n.router.WaitPeers(ctx, 1); err != nil {
			return err
		}
	}
	if n.cfg.NamedNetwork != "" {
		err = n.joinNamed(ctx)
	} else if n.ipam != nil {
		n.engines.SetLocalNetworks(true, nil)
		n.addr, err = n.allocate(ctx)
	}
	if err == nil && n.ipam6 != nil && n.cfg.NamedNetwork == "" {
		n.addr6, err = n.ipam6.Allocate(ctx, owner, netip.Prefix{})
		n.addr = cmp.Or(n.addr, n.addr6)
	}
	if err != nil {
		return err
	}
	if len(n.cfg.Peers) > 0 {
		if err := n.waitLink(ctx); err != nil {
			return err
		}
		if err := n.waitNames(ctx); err != nil {
			return err
		}
	}
	if err := n.register(ctx); err != nil {
		return err
	}
	if n.addr6.IsValid() && n.addr6 != n.addr {
		if err := n.port.AddAddress(n.addr6); err != nil {
			return err
		}
	}
	if err := n.port.AddAddress(n.addr); err != nil || n.cfg.Service == "" {
		return err
	}
	return n.joinService(ctx)
}

// waitLink waits until there is a data path to at least one other peer.
func (n *Node) waitLink(ctx context.Context) error {
	changed := make(chan struct{}, 1)
	stop := n.sw.Forwarder().Watch(func(vswitch.Change) { chans.Wake(changed) })
	defer stop()
	for len(n.sw.Forwarder().Routes().Peers()) < 2 {
		select {
		case <-changed:
		case <-n.done:
			return errors.New("no link to a peer: the node stopped")
		case <-ctx.Done():
			return fmt.Errorf("no link to a peer: %w", ctx.Err())
		}
	}
	return nil
}
