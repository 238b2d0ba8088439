package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// hostPeer returns the peer name of the host with an index.
func hostPeer(i int) peer.Name { return peer.Name(0x0a0000000001 + i) }

// daemons returns a set-up that runs the daemon on both hosts and attaches the containers.
func daemons(c weaverConfig) func(context.Context, *pair) error {
	return func(ctx context.Context, p *pair) error {
		for i := range p.hosts {
			c := c
			if i > 0 {
				c.Leaf, c.UplinkRate = false, 0
			}
			c.Name, c.Host, c.Peers = hostPeer(i), p.underlay[i], []string{p.underlay[1-i].String()}
			c.Socket = filepath.Join(p.dir, fmt.Sprintf("host%d.sock", i+1))
			p.clients[i] = api.NewClient(c.Socket)
			if err := p.weaver(ctx, i, c); err != nil {
				return err
			}
		}
		for i := range p.containers {
			if err := p.attachToDaemon(ctx, i, c); err != nil {
				return fmt.Errorf("container %d: %w", i+1, err)
			}
		}
		if c.kernelPath == "" {
			return nil
		}
		return errors.Join(awaitPath(ctx, p, p.clients[0], c.kernelPath), awaitPath(ctx, p, p.clients[1], c.kernelPath))
	}
}

// attachedAddr returns the address of the container with an index.
func attachedAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 47, 0, byte(i + 1)}) }

func (p *pair) attachToDaemon(ctx context.Context, i int, c weaverConfig) (err error) {
	host := i
	if c.oneHost {
		host = 0
	}
	if err := p.awaitLink(ctx, p.clients[host], c); err != nil {
		return err
	}
	if c.Network != "" {
		if _, err := p.clients[host].CreateNetwork(ctx, network.Network{Name: c.Network, Subnet: netip.MustParsePrefix("10.47.0.0/24")}); err != nil {
			return err
		}
	}
	if p.containers[i], err = p.hosts[host].Container(fmt.Sprintf("c%d", i+1)); err != nil {
		return err
	}
	p.addrs[i] = attachedAddr(i)

	request := api.AttachRequest{
		NetNS: p.containers[i].Path(), ID: p.containers[i].Name(), Network: c.Network, Addresses: []netip.Prefix{netip.PrefixFrom(p.addrs[i], 24)},
	}
	if c.restricted {
		request.AllowFrom = attachedAddr(1 - i).String()
		request.AllowTo = request.AllowFrom
	}

	_, err = p.clients[host].Attach(ctx, request)
	return err
}

// awaitLink waits for a daemon's link, which must be the one that the mode is about.
func (p *pair) awaitLink(ctx context.Context, client *api.Client, c weaverConfig) error {
	return poll(ctx, func() (bool, error) {
		report, err := client.Report(ctx)
		if err != nil || len(report.Router.Connections) == 0 {
			return err != nil, err
		}
		p.mtu = report.Bridge.MTU
		conn := report.Router.Connections[0] // there is only one other host
		if conn.State != "established" || !conn.Link.Established {
			return false, fmt.Errorf("the connection is %s: %s %s", conn.State, conn.Reason, conn.Link.Reason)
		}
		otherOverlay := c.Overlay != "" && conn.Link.Overlay != c.Overlay
		if otherOverlay || conn.Encrypted != (c.Password != "") {
			return true, fmt.Errorf("the link is %s (encrypted: %t), not %s", conn.Link.Overlay, conn.Encrypted, c.Overlay)
		}
		return true, nil
	})
}

// awaitPath waits until the kernel forwards the containers' frames on the given path.
func awaitPath(ctx context.Context, p *pair, client *api.Client, path string) error {
	return poll(ctx, func() (bool, error) {
		reached := p.reach(ctx) // the hosts learn the containers' addresses from frames
		r, err := client.Report(ctx)
		if err := errors.Join(reached, err); err != nil {
			return true, err
		}
		for _, c := range r.Router.Connections {
			// On an older kernel, the default path is direct only for sending.
			best := path == "ebpf-direct" && strings.HasPrefix(c.Link.KernelPathReason, "this kernel")
			if r.Datapath.Flows["to_peer"] > 0 && (path == "any" || c.Link.KernelPath == path || best) {
				return true, nil
			}
		}
		if s := r.Shortcut; s != nil {
			return strings.HasPrefix(s.Reason, "load programs") && path != "any", fmt.Errorf("the shortcut is not in use: %s", s.Reason)
		}
		return false, nil
	})
}
