package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/internal/base/chans"
)

// session subscribes to the events of a running engine, brings the daemon up to date, and then processes the events until the
// engine ends. connected is false if there is no engine.
func (w *Watcher) session(ctx context.Context) (connected bool, err error) {
	if stopped(ctx, w.API()) {
		return false, errStopped
	}
	began := time.Now()
	if err := w.negotiate(ctx); err != nil {
		return false, err
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	stream := w.API().Events(ctx, client.EventsListOptions{
		Since: fmt.Sprint(began.Unix()), // nothing is missed between the list of containers and the first event
		Filters: client.Filters{}.Add("type", "container", "network").
			Add("event", "create", "start", "die", "destroy", "rename", "connect", "health_status", "kill", "stop", "pause", "unpause", "update"),
	})
	work := new(sync.WaitGroup)
	defer func() { end(); work.Wait() }()
	w.Log.Info("Docker connected")
	if err := w.catchUp(ctx, work); err != nil {
		return true, err
	}
	work.Go(func() { w.keepNetwork(ctx) })
	w.setConnected(time.Now())
	defer w.setConnected(time.Time{})
	settled := time.NewTimer(settleTime)
	defer settled.Stop()
	for {
		select {
		case m := <-stream.Messages:
			w.handle(ctx, work, m)
		case <-settled.C:
			if err := w.reconcile(ctx); err != nil {
				w.Log.Warn("addresses of lost Docker endpoints not released", "err", err)
				settled.Reset(settleTime)
			}
		case err := <-stream.Err:
			return true, err
		}
	}
}

// catchUp processes what happened while the daemon or the engine did not run.
func (w *Watcher) catchUp(session context.Context, work *sync.WaitGroup) error {
	ctx, cancel := context.WithTimeout(session, requestTimeout)
	defer cancel()
	networks, err := w.refreshNetworks(ctx)
	if err != nil { // the stored options still apply, and containers matter more
		w.Log.Warn("Docker network options not refreshed", "err", err)
		w.networksChanged(session, work)
	}
	for _, n := range networks {
		if n.Driver != plugin.Name {
			continue
		}
		options, _ := driveropt.OfNetwork(n.Options) // the status reports invalid options
		if err := w.Options.Save(n.ID, options); err != nil {
			return err
		}
	}
	containers, err := w.API().ContainerList(ctx, client.ContainerListOptions{All: true})
	if err != nil {
		return err
	}
	w.Networks.ContainersListed(containers.Items)
	running := map[string]bool{}
	for _, c := range containers.Items {
		w.keepWaitDir(c)
		running[c.ID] = c.State == container.StateRunning || c.State == container.StatePaused
	}
	w.mu.Lock()
	maps.DeleteFunc(w.statuses, func(id string, _ status) bool { return !running[id] })
	w.mu.Unlock()
	w.dropSharers(session, work, running)
	for id := range running {
		if running[id] {
			w.follow(session, work, id, news{})
		}
	}
	if err := w.reportDataRoot(ctx); err != nil { // the stored directory still applies
		w.Log.Warn("Docker's data directory not refreshed", "err", err)
	}
	return nil
}

// statusActions are the events that change the names, the health or the restart policy of a container.
var statusActions = []events.Action{
	events.ActionRename, events.ActionPause, events.ActionUnPause, events.ActionHealthStatusHealthy, events.ActionHealthStatusUnhealthy,
	events.ActionUpdate,
}

// handle processes an event. Requests to Docker run in the background, since Docker may answer late.
func (w *Watcher) handle(ctx context.Context, work *sync.WaitGroup, m events.Message) {
	w.reportEvent(m)

	id, n := m.Actor.ID, news{}
	switch {
	case m.Type == events.ContainerEventType && m.Action == events.ActionCreate:
		w.Networks.ContainerCreated(m.Actor.Attributes)
		return
	case m.Type == events.ContainerEventType && m.Action == events.ActionDie:
		w.died(id)
		w.forgetStatus(id)
		n.ending = api.Exited // sockets with unsent data can keep its interface alive for minutes
	case m.Type == events.ContainerEventType && m.Action == events.ActionDestroy:
		work.Go(func() { w.removed(ctx, id) })
		return
	case m.Type == events.NetworkEventType && (m.Action == events.ActionDestroy || m.Action == events.ActionCreate):
		if m.Actor.Attributes["type"] == plugin.Name {
			w.networksChanged(ctx, work)
		}
		if m.Action == events.ActionDestroy && m.Actor.Attributes["name"] == DefaultNetwork { // `docker system prune` removes networks that are not in use
			chans.Wake(w.networkRemoved)
		}
		return
	case m.Type == events.ContainerEventType && m.Action == events.ActionStart:
		w.forgetStatus(id)
		n.isNew = true
	case m.Type == events.ContainerEventType && m.Action == events.ActionKill:
		n.ending = w.noteSignal(id, m.Actor.Attributes["signal"])
		if n.ending == "" {
			return
		}
	case m.Type == events.ContainerEventType && slices.Contains(statusActions, m.Action):
	case m.Type == events.NetworkEventType && m.Action == events.ActionConnect:
		id = m.Actor.Attributes["container"]
		if m.Actor.Attributes["type"] == plugin.Name {
			w.followSharers(ctx, work)
		}
	default:
		return
	}
	w.follow(ctx, work, id, n)
}

// started registers the names of a running container on our networks, and attaches it if it was created through the proxy. isNew is as
// for attach.
func (w *Watcher) started(ctx context.Context, id string, isNew bool) error {
	c, running, err := w.inspect(ctx, id)
	if err != nil {
		return err
	}
	if !running {
		w.forgetStatus(id)
		w.reportStopped(c)
		return nil
	}
	defer w.Networks.ContainerRunning(ctx, c) // when its interfaces are known
	if proxy.Made(c) {
		if err := w.attach(ctx, c, isNew); err != nil {
			return err
		}
		return w.reportStatus(ctx, c)
	}
	w.awaitNetworks()
	var invalid error // returned last, because it is not retried and must not hide other endpoints
	for _, n := range c.NetworkSettings.Networks {
		addr := cmp.Or(n.IPAddress, n.GlobalIPv6Address)
		if n.EndpointID == "" || !addr.IsValid() {
			continue
		}
		err := w.Networks.Describe(ctx, Endpoint{
			ID: n.EndpointID, Container: c.ID, NetNS: c.NetworkSettings.SandboxKey, Address: addr,
			Names: names(c, n.Aliases, w.Domain), HostNames: hostNames(c, w.Domain), Links: links(n.Links), Priority: n.GwPriority,
			Routes: routesOfContainer(c),
		})
		if errors.Is(err, dns.ErrInvalidName) {
			invalid = err
		} else if err != nil {
			if _, running, failed := w.inspect(ctx, id); failed == nil && !running {
				return nil // it has ended meanwhile
			}
			return err
		}
	}
	return cmp.Or(w.reportStatus(ctx, c), invalid)
}

// reconcile frees the addresses of endpoints that Docker has lost.
func (w *Watcher) reconcile(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	networks, err := w.ListNetworks(ctx)
	if err != nil {
		return err
	}
	var inUse []netip.Addr
	for _, summary := range networks {
		n, err := inspectNetwork(ctx, w.API(), summary.ID)
		if err != nil {
			return err
		}
		for _, c := range n.IPAM.Config {
			inUse = append(inUse, c.Gateway)
			for _, addr := range c.AuxAddress {
				inUse = append(inUse, addr)
			}
		}
		for _, e := range n.Containers {
			inUse = append(inUse, e.IPv4Address.Addr(), e.IPv6Address.Addr())
		}
	}
	return w.Networks.Reconcile(ctx, inUse)
}
