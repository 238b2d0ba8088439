package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/ping"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	overlayRange = "10.32.0.0/12"
	domain       = "weave.local"
	maxHosts     = 250 // the underlay is a /24
	stopTimeout  = 30 * time.Second
)

// underlay is the network between the hosts. It exists only in network namespaces.
var underlay = netip.MustParsePrefix("10.99.0.0/24")

// ClusterConfig configures a Cluster.
type ClusterConfig struct {
	Hosts    int    // 2 to 250
	Password string // empty: no encryption
	Daemon   string // path of weaver
	Flags    []string
	IPv6     bool // give the containers IPv6 addresses too, and use those
}

// Cluster is a group of hosts on one network, each with a daemon process and a container, all in network namespaces of this
// machine:
//
//	container c1          container c2
//	     |                     |
//	host1 + daemon        host2 + daemon    ...
//	     | 10.99.0.1           | 10.99.0.2
//	     +------- bridge ------+
//
// If this process is killed, the namespaces disappear, and only the folder with the daemons' files remains. Close removes that
// too.
type Cluster struct {
	Hosts []*Host
	lab   *lab.Lab
	dir   string
	cfg   ClusterConfig
}

// Host is one host of a Cluster.
type Host struct {
	Name      string
	Peer      peer.Name
	Underlay  netip.Addr
	Address   netip.Prefix // the container's address, set by Attach
	Client    *api.Client
	Container *lab.Namespace

	cluster *Cluster
	ns      *lab.Host
	link    *lab.Link // to the network between the hosts
	socket  string
	daemon  *lab.Cmd // nil if it is not running
	exited  chan struct{}
}

// NewCluster creates the namespaces. It starts no daemons.
func NewCluster(c ClusterConfig) (cluster *Cluster, err error) {
	if c.Hosts < 2 || c.Hosts > maxHosts {
		return nil, fmt.Errorf("invalid number of hosts %d: must be between 2 and %d", c.Hosts, maxHosts)
	}
	cluster = &Cluster{cfg: c}
	defer func() {
		if err != nil {
			err = errors.Join(err, cluster.Close())
			cluster = nil
		}
	}()
	if cluster.dir, err = os.MkdirTemp("", "weaver-demo-"); err != nil {
		return cluster, err
	}
	if cluster.lab, err = lab.New(); err != nil {
		return cluster, err
	}
	sw, err := cluster.lab.Switch("underlay")
	if err != nil {
		return cluster, err
	}
	addr := underlay.Addr()
	for i := range c.Hosts {
		addr = addr.Next()
		h, err := cluster.newHost(i+1, addr, sw)
		if err != nil {
			return cluster, err
		}
		cluster.Hosts = append(cluster.Hosts, h)
	}
	return cluster, nil
}

func (c *Cluster) newHost(number int, addr netip.Addr, sw *lab.Switch) (*Host, error) {
	name := fmt.Sprintf("host%d", number)
	h := &Host{
		Name: name, Peer: peer.MustParse(fmt.Sprintf("0a:00:00:00:00:%02x", number)), Underlay: addr,
		cluster: c, socket: filepath.Join(c.dir, name+".sock"),
	}
	h.Client = api.NewClient(h.socket)
	var err error
	if h.ns, err = c.lab.Host(name); err != nil {
		return nil, err
	}
	if h.link, err = sw.Join(h.ns, netip.PrefixFrom(addr, underlay.Bits())); err != nil {
		return nil, err
	}
	if err := h.ns.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }); err != nil {
		return nil, fmt.Errorf("enable forwarding on the host: %w", err)
	}
	if c.cfg.IPv6 {
		if err := h.ns.Do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0) }); err != nil {
			return nil, fmt.Errorf("enable IPv6 forwarding on the host: %w", err)
		}
	}
	h.Container, err = h.ns.Container(fmt.Sprintf("c%d", number))
	return h, err
}

// Close stops the daemons and removes the namespaces and files.
func (c *Cluster) Close() error {
	var errs []error
	for _, h := range c.Hosts {
		errs = append(errs, h.Stop())
	}
	if c.lab != nil {
		errs = append(errs, c.lab.Close())
	}
	if c.dir != "" {
		errs = append(errs, os.RemoveAll(c.dir))
	}
	return errors.Join(errs...)
}

// Launch starts the daemon of the host and waits until it answers.
func (h *Host) Launch(ctx context.Context) error {
	c := h.cluster
	args := []string{
		"launch", "--name", h.Peer.String(), "--nickname", h.Name, "--host", h.Underlay.String(),
		"--ipalloc-range", overlayRange, "--ipalloc-init", fmt.Sprintf("consensus=%d", c.cfg.Hosts),
		"--expose", "--http-addr", h.socket, "--db-prefix", h.DBPrefix(), "--import=", "--log-level", "warning",
	}
	args = append(args, c.cfg.Flags...)
	if c.cfg.IPv6 {
		args = append(args, "--ipv6")
	}
	for _, other := range c.Hosts {
		if other != h {
			args = append(args, other.Underlay.String())
		}
	}
	log, err := os.OpenFile(h.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := h.ns.Command(context.WithoutCancel(ctx), c.cfg.Daemon, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "WEAVE_PASSWORD=") })
	cmd.Env = append(cmd.Env, protection.LabVariable+"=1") // no stranger reaches the namespaces
	if c.cfg.Password != "" {
		cmd.Env = append(cmd.Env, "WEAVE_PASSWORD="+c.cfg.Password)
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("daemon of %s: %w", h.Name, err)
	}
	h.daemon, h.exited = cmd, make(chan struct{})
	go func(exited chan<- struct{}) {
		_ = cmd.Wait() // the exit status is in ProcessState
		close(exited)
	}(h.exited)
	return h.until(ctx, func(api.Report) bool { return true })
}

// Disconnect takes the host off the network until Reconnect is called.
func (h *Host) Disconnect() error { return h.link.Cut() }

// Reconnect reverses Disconnect.
func (h *Host) Reconnect() error { return h.link.Heal() }

// AddContainer creates a container on the host without attaching it. The name must be unique in the
// cluster.
func (h *Host) AddContainer(name string) (*lab.Namespace, error) { return h.ns.Container(name) }

// Command returns a command that runs on the host.
func (h *Host) Command(ctx context.Context, name string, args ...string) *lab.Cmd {
	return h.ns.Command(ctx, name, args...)
}

// DialContext connects from the host to a numeric address.
func (h *Host) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return h.ns.DialContext(ctx, network, address)
}

// Do calls f on a thread in the host's network namespace.
func (h *Host) Do(f func() error) error { return h.ns.Do(f) }

func (h *Host) logFile() string { return filepath.Join(h.cluster.dir, h.Name+".log") }

// lastWords returns the last lines of the daemon's output.
func (h *Host) lastWords() string {
	const most = 500
	b, _ := os.ReadFile(h.logFile())
	return strings.TrimSpace(string(b[max(0, len(b)-most):]))
}

// Stop sends SIGTERM to the daemon and waits for it to exit.
func (h *Host) Stop() error { return h.end(syscall.SIGTERM) }

// Kill sends SIGKILL to the daemon and waits for it to exit.
func (h *Host) Kill() error { return h.end(syscall.SIGKILL) }

func (h *Host) end(signal syscall.Signal) error {
	if h.daemon == nil {
		return nil
	}
	cmd := h.daemon
	h.daemon = nil
	_ = cmd.Process.Signal(signal) // an error means that it has ended already, which Wait reports
	select {
	case <-h.exited:
	case <-time.After(stopTimeout):
		_ = cmd.Process.Kill()
		<-h.exited
		return fmt.Errorf("daemon of %s did not stop within %s", h.Name, stopTimeout)
	}
	if err := cmd.Wait(); err != nil && signal != syscall.SIGKILL {
		return fmt.Errorf("daemon of %s: %w: %s", h.Name, err, h.lastWords())
	}
	return nil
}

// until polls the daemon's report until ok returns true.
func (h *Host) until(ctx context.Context, ok func(api.Report) bool) error {
	return poll(ctx, func() error {
		select {
		case <-h.exited:
			return giveUp{fmt.Errorf("daemon of %s exited: %s", h.Name, h.lastWords())}
		default:
		}
		r, err := h.Client.Report(ctx)
		if err != nil {
			return err
		}
		if !ok(r) {
			return fmt.Errorf("%s is not ready yet", h.Name)
		}
		return nil
	})
}

// Attach attaches the container to the overlay and registers its name.
func (h *Host) Attach(ctx context.Context) error {
	a, err := h.Client.Attach(ctx, api.AttachRequest{NetNS: h.Container.Path(), ID: h.Container.Name(), Names: []string{h.Container.Name()}})
	if err != nil {
		return err
	}
	if h.Address = a.Addresses[0]; h.cluster.cfg.IPv6 {
		h.Address = a.Addresses[len(a.Addresses)-1]
	}
	return nil
}

// Socket is the path of the daemon's control socket.
func (h *Host) Socket() string { return h.socket }

// DBPrefix is the prefix of the daemon's files.
func (h *Host) DBPrefix() string { return filepath.Join(h.cluster.dir, h.Name+"-") }

// DNSName is the DNS name of the container.
func (h *Host) DNSName() string { return h.Container.Name() + "." + domain }

// Resolve queries the name server of the host from within the container.
func (h *Host) Resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	r, err := h.Client.Report(ctx)
	if err != nil {
		return nil, err
	}
	if len(r.Bridge.Addresses) == 0 {
		return nil, fmt.Errorf("%s has no address on the overlay yet", h.Name)
	}
	server := netip.AddrPortFrom(r.Bridge.Addresses[0].Addr(), 53).String()
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return h.Container.DialContext(ctx, network, server)
	}}
	if h.Address.Addr().Is6() {
		return resolver.LookupNetIP(ctx, "ip6", name+".")
	}
	return resolver.LookupNetIP(ctx, "ip4", name+".")
}

// Named waits until the name server of the host resolves the name of another host's container.
func (h *Host) Named(ctx context.Context, other *Host) error {
	want := []netip.Addr{other.Address.Addr()}
	return poll(ctx, func() error {
		addrs, err := h.Resolve(ctx, other.DNSName())
		if err == nil && !slices.Equal(addrs, want) {
			err = fmt.Errorf("%s resolves to %v, not to %v", other.DNSName(), addrs, want)
		}
		return err
	})
}

// Reach waits until the container gets a ping reply from an address. The first packets between two containers may be lost during
// address resolution and path MTU discovery.
func (h *Host) Reach(ctx context.Context, to netip.Addr) error {
	return poll(ctx, func() error {
		_, err := h.Ping(ctx, to, 1)
		return err
	})
}

// Ping sends count pings from the container, one at a time, and returns the round-trip time of each
// reply. It fails if no reply arrives.
func (h *Host) Ping(ctx context.Context, to netip.Addr, count int) (trips []time.Duration, err error) {
	var p *ping.Pinger
	if err := h.Container.Do(func() (err error) { p, err = ping.New(to); return err }); err != nil {
		return nil, err
	}
	defer p.Close()
	for range count {
		var trip time.Duration
		if trip, err = p.Ping(ctx, to); err == nil {
			trips = append(trips, trip)
		}
	}
	if len(trips) == 0 {
		return nil, err
	}
	return trips, nil
}
