package docker

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

const (
	// labelTimeout limits how long a starting container waits for Docker to tell us its labels.
	labelTimeout = 10 * time.Second
	// startupTimeout applies instead while Docker seems to be starting, when it is not expected to respond.
	startupTimeout = time.Second
	// exitLabelKey stores whether any container of this host asked for an exit gateway when Docker last responded.
	exitLabelKey = "docker/exitLabel"
)

// chooseRoutes chooses the routes of an endpoint before the container's first process starts, so that
// not even its first packet bypasses an exit gateway.
func (n *network) chooseRoutes(ctx context.Context, endpoint string) error {
	id, _ := n.core.Ext().Endpoints.OfPort(plugin.HostPort(endpoint))
	att, known := n.core.Attachments().Get(id)
	if !known || n.watcher == nil {
		return nil
	}
	label, err := n.routeLabel(ctx, endpoint)
	if err != nil {
		return err
	}
	return n.setRoutes(ctx, att, label, false)
}

// routeLabel returns the label of the container that is starting with an endpoint.
//
// Docker does not respond while it restarts containers after its own start. If any container of this host uses
// an exit gateway, each container is then treated as if it did, until Describe has its real label.
func (n *network) routeLabel(ctx context.Context, endpoint string) (string, error) {
	var hadExit bool
	if _, err := n.core.Load(exitLabelKey, &hadExit); err != nil {
		return "", err
	}
	timeout := labelTimeout
	if n.watcher.Connected().IsZero() {
		if !hadExit && len(n.core.Networks().Routes()) == 0 {
			return "", nil // a cluster without routes does not wait for the timeout
		}
		timeout = startupTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	label, all, err := n.watcher.RouteLabels(ctx, endpoint)
	switch hasExit := slices.Contains(all, string(node.ExitRoutes)); {
	case err != nil && (hadExit || hasExit):
		return string(node.ExitRoutes), nil
	case err == nil && hasExit != hadExit:
		return label, n.core.Save(exitLabelKey, hasExit)
	}
	return label, nil
}

// setRoutes applies a container's label to an endpoint. Without a label, an internal network gets no routes. Until
// the container has started, the same goes for a network that Docker has not listed yet.
func (n *network) setRoutes(ctx context.Context, att api.Attachment, label string, started bool) error {
	mode, networks := node.RouteMode(label), n.known.of(att)
	if mode == "" && (len(networks) == 0 && !started || slices.ContainsFunc(networks, func(d dockerNetwork) bool { return d.internal })) {
		mode = node.NoRoutes
	}
	if string(mode) == att.Routes {
		return nil
	}
	err := n.core.Update(ctx, att.ID, func(w *node.Workload) error {
		if w.Port == att.Port {
			w.Routes = mode
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("label overweave.routes: %w", err)
	}
	return nil
}

// upstreams returns the DNS servers for the names that are not on the overlay. Docker's server forwards from the
// host's namespace, so a container with an exit gateway queries that gateway instead, and a container with outbound access
// rules queries the node's resolver.
func (c client) upstreams() (servers []netip.Addr) {
	s, usesExit := c.resolvers.core, false
	if server, restricted := confine.Resolver(s, c.netns); server.IsValid() {
		return []netip.Addr{server}
	} else if restricted {
		return nil
	}
	for _, e := range s.Ext().Endpoints.InNamespace(nodeext.NamespaceID(c.netns)) {
		if !e.Exit {
			continue
		}
		usesExit = true
		for _, exit := range s.Networks().ExitRoutes(e.Network, e.NetworkID) {
			if exit.Via.IsValid() {
				servers = append(servers, exit.Via.Addr())
			}
		}
	}
	if !usesExit {
		return []netip.Addr{confine.DockerResolver}
	}
	return servers
}
