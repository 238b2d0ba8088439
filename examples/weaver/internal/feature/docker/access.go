package docker

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"
	dockernetwork "github.com/moby/moby/api/types/network"

	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// restrictTimeout limits the time for a container's access rules. Meanwhile, Docker answers no requests for the container.
const restrictTimeout = 30 * time.Second

// access applies the labels for access rules. This file covers the containers that are joining one of our networks;
// postponed.go covers the time when Docker cannot tell us their labels, and audit.go the containers that already run.
type access struct {
	core    Daemon
	watcher *engine.Watcher
	began   time.Time
	wake    chan struct{} // wakes the starter

	optionalAPI bool // as in Config

	ctx      context.Context // ends with close
	cancel   context.CancelFunc
	awaiting sync.WaitGroup // for namespaces that Docker has not created yet

	mu       sync.Mutex
	labels   labelUse
	findings map[string]finding // by the ID of the container
}

func newAccess(s Daemon) *access {
	a := &access{core: s, began: time.Now(), wake: make(chan struct{}, 1), findings: map[string]finding{}}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.labels = loadLabelUse(s)
	return a
}

func (a *access) close() error {
	a.mu.Lock()
	a.cancel()
	a.mu.Unlock()
	a.awaiting.Wait()
	return nil
}

// restrict applies the access rules of a joining container. The endpoint's interface is still on the host and down,
// so the rules hold from the container's first packet.
func (a *access) restrict(ctx context.Context, j plugin.Join) (routing plugin.Routing, err error) {
	ctx, cancel := context.WithTimeout(ctx, restrictTimeout)
	defer cancel()

	c, err := a.identify(ctx, j)
	if err != nil || !accesslabel.Present(c.Labels) {
		return routing, err
	}
	lists, err := accesslabel.Parse(c.Labels)
	if err != nil {
		return routing, err
	}
	if err := a.setLabelUse(someLabels); err != nil {
		return routing, err
	}
	id, known := a.core.Ext().Endpoints.OfPort(plugin.HostPort(j.Endpoint))
	if !known {
		return routing, fmt.Errorf("apply access rules: unknown endpoint %.12s", j.Endpoint)
	}

	// Labels cannot change, so a container that has run before must be able to run again.
	if c.State == container.StateCreated {
		if err := allow.CheckNewLists(lists.From, lists.To, nil, nil); err != nil {
			return routing, fmt.Errorf("apply the container's access rules: %w", err)
		}
	}
	if err := a.apply(ctx, id, lists); err != nil || lists.To == nil {
		return routing, err
	}
	if routing, err = a.leaveOnlyOverlay(ctx, j, c, id); err != nil {
		return routing, fmt.Errorf("label %s: %w", accesslabel.To, err)
	}
	return routing, nil
}

// apply gives a workload the lists that are not nil.
func (a *access) apply(ctx context.Context, id string, lists accesslabel.Lists) error {
	if err := a.core.Ext().Endpoints.SetLists(ctx, id, lists.From, lists.To); err != nil {
		return fmt.Errorf("apply the container's access rules: %w", core.Reword(err))
	}
	return nil
}

// leaveOnlyOverlay makes our interfaces the only way out of a container with outbound rules.
func (a *access) leaveOnlyOverlay(ctx context.Context, j plugin.Join, c container.Summary, id string) (plugin.Routing, error) {
	routing := plugin.Routing{NoBridge: true}
	if j.PublishesPorts {
		return routing, errors.New("published ports need Docker's bridge, which would bypass the rules; let another container publish them and forward to this one")
	}
	ours, err := a.watcher.ListNetworks(ctx)
	if err != nil {
		return routing, err
	}
	if name := foreignNetwork(c, ours); name != "" {
		return routing, fmt.Errorf("the network %s would bypass the rules; use only networks of the driver %s", name, plugin.Name)
	}
	internal := slices.ContainsFunc(ours, func(n dockernetwork.Summary) bool { return n.ID == j.Network && n.Internal })
	if w, _ := a.core.Workload(id); !internal && a.leadsOutside(w) {
		if routing.Gateway, routing.Gateway6, err = a.gateways(ctx, w); err != nil {
			return routing, err
		}
	}
	if err := confine.Permit("", plugin.ContainerPort(j.Endpoint)); err != nil {
		return routing, err
	}
	return routing, a.confineSoon(j.NetNS)
}

// foreignNetwork returns a network of a container that has another driver, or "".
func foreignNetwork(c container.Summary, ours []dockernetwork.Summary) string {
	if c.NetworkSettings == nil {
		return ""
	}
	for ref, settings := range c.NetworkSettings.Networks {
		if !slices.ContainsFunc(ours, func(n dockernetwork.Summary) bool { return refersTo(ref, settings, n.Name, n.ID) }) {
			return ref
		}
	}
	return ""
}

// leadsOutside reports whether the outbound rules of a workload name anything outside the overlay. Only then does the
// host become its gateway, because the host should not join an isolated network without need.
func (a *access) leadsOutside(w node.Workload) bool {
	inside := []netip.Prefix{a.core.Config().Range, a.core.Pools().Range6()}
	return w.AllowTo != nil && slices.ContainsFunc(w.AllowTo.Rules, func(r allow.Rule) bool {
		if r.Prefix.IsValid() {
			return !slices.ContainsFunc(inside, func(p netip.Prefix) bool { return p.Contains(r.Prefix.Addr()) && p.Bits() <= r.Prefix.Bits() })
		}
		_, outside := allow.Qualify(r.Name, strings.ToLower(strings.Trim(a.core.Config().DNSDomain, ".")), w.Network)
		return outside || r.IsInternet() || r.IsHost()
	})
}

// gateways returns the host's addresses in the subnets of a workload. The host joins a named network if necessary.
func (a *access) gateways(ctx context.Context, w node.Workload) (v4, v6 netip.Addr, err error) {
	host := a.core.HostAddresses()
	if w.Network != "" {
		if host, err = a.core.Ext().JoinNetwork(ctx, w.NetworkID); err != nil {
			return v4, v6, core.Reword(err)
		}
	}
	for _, own := range slices.Backward(host) { // the first address wins
		switch addr := own.Addr(); {
		case !slices.ContainsFunc(w.Addresses, func(p netip.Prefix) bool { return p.Contains(addr) }):
		case addr.Is4():
			v4 = addr
		default:
			v6 = addr
		}
	}
	if !v4.IsValid() && !v6.IsValid() {
		err = fmt.Errorf("destinations outside the overlay need this host as the gateway; run `weaver expose net:%s`", w.Addresses[0].Masked())
	}
	return v4, v6, err
}

// confineSoon confines a namespace at once if it exists, and otherwise as soon as Docker has created it.
func (a *access) confineSoon(netns string) error {
	if err := confine.Namespace(netns); !errors.Is(err, namespace.ErrNotFound) {
		return err
	}
	// ContainerRunning tries again, and stops the container if that fails too.
	return a.poll(func() bool { return !errors.Is(confine.Namespace(netns), namespace.ErrNotFound) })
}

// poll calls done in the background until it returns true, or until Docker must have given up starting the container.
func (a *access) poll(done func() bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.ctx.Err(); err != nil {
		return err
	}
	a.awaiting.Go(func() {
		ctx, cancel := context.WithTimeout(a.ctx, namespaceTimeout)
		defer cancel()
		for backoff.Sleep(ctx, namespacePoll) == nil && !done() {
		}
	})
	return nil
}
