package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/overweave/overweave/internal/base/dnsalias"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/sleeve/station"
)

// connectTimeout limits joining a network, and connecting to a container.
const connectTimeout = 30 * time.Second

// A cluster connects to containers in any network of a cluster. A station is a member of only one network,
// so there is one station for each network in use. A cluster is safe for concurrent use.
type cluster struct {
	config station.Config // NamedNetwork is the network for destinations that do not imply one
	join   joinFunc
	log    *slog.Logger

	joining  singleflight.Group
	mu       sync.Mutex
	stations map[string]*station.Node // by network; "" is the default network
}

type joinFunc func(context.Context, station.Config) (*station.Node, error)

// joinCluster joins the default network, and the network that config names.
func joinCluster(ctx context.Context, config station.Config, join joinFunc, log *slog.Logger) (*cluster, error) {
	c := &cluster{config: config, join: join, log: log, stations: map[string]*station.Node{}}
	if _, err := c.stationFor(ctx, ""); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// dial opens a TCP connection to a name or an address in the overlay. It never uses this machine's own
// network or resolver.
func (c *cluster) dial(ctx context.Context, host, port string) (net.Conn, error) {
	n, err := c.stationFor(ctx, host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := n.DialContext(ctx, "tcp", net.JoinHostPort(host, port))
	if err != nil && c.offline() {
		return nil, fmt.Errorf("no host of the cluster is reachable; still trying to reconnect: %w", err)
	}
	return conn, err
}

// offline reports whether the stations see no peers but each other.
func (c *cluster) offline() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.stations[""].Status().Mesh.Peers) <= len(c.stations)
}

// stationFor returns the station in the network of a destination.
func (c *cluster) stationFor(ctx context.Context, host string) (*station.Node, error) {
	first, err := c.station(ctx, network.Network{})
	if err != nil {
		return nil, err
	}
	networks := first.Networks()
	addr, notAddr := netip.ParseAddr(host)
	domain := strings.Trim(c.config.Domain, ".")
	name := dnsalias.Canonical(strings.TrimSuffix(strings.ToLower(host), "."), domain)
	name = strings.TrimSuffix(name, "."+domain)
	for _, n := range networks {
		if n.Contains(addr) || notAddr != nil && strings.HasSuffix(name, "."+n.Name) {
			return c.station(ctx, n)
		}
	}
	if c.config.NamedNetwork == "" {
		return first, nil
	}
	i := slices.IndexFunc(networks, func(n network.Network) bool { return n.Name == c.config.NamedNetwork })
	if i < 0 { // joining would create it
		return nil, fmt.Errorf("no such network %q; run 'weaver network list' on a host", c.config.NamedNetwork)
	}
	return c.station(ctx, networks[i])
}

// station returns the station in a network, or in the default network for the zero value. It joins if there
// is no usable station.
func (c *cluster) station(ctx context.Context, in network.Network) (*station.Node, error) {
	n, err, _ := c.joining.Do(in.Name, func() (any, error) {
		c.mu.Lock()
		n := c.stations[in.Name]
		c.mu.Unlock()
		if n != nil && usable(n, in) {
			return n, nil
		}
		if n != nil {
			c.log.Warn("joining again", "network", in.Name, "err", n.Close())
		}
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		config := c.config
		config.NamedNetwork = in.Name
		n, err := c.join(ctx, config)
		if err != nil {
			return n, err
		}
		c.log.Info("joined", "name", n.Hostname(), "addr", n.Addr())
		c.mu.Lock()
		defer c.mu.Unlock()
		c.stations[in.Name] = n
		return n, nil
	})
	return n.(*station.Node), err
}

// usable reports whether a station still works. During a long sleep, its address may have been reclaimed, or
// its network may have been created again with another subnet.
func usable(n *station.Node, in network.Network) bool {
	select {
	case <-n.Done():
		return false
	default:
		return in.Name == "" || in.Contains(n.Addr())
	}
}

// close leaves the cluster, and returns the addresses. All other calls must have returned.
func (c *cluster) close() {
	for _, n := range c.stations {
		if err := n.Close(); err != nil {
			c.log.Warn("station failed", "err", err)
		}
	}
}
