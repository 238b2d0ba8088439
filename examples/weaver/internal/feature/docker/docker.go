// Package docker is the daemon feature that serves a Docker engine: the network and IPAM drivers,
// the proxy for Docker's API, and DNS names for containers.
package docker

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/group"
)

// engineTime limits how long grace periods wait for Docker. After a restart, Docker answers requests
// only once it has started its containers again.
const engineTime = 5 * time.Minute

// Feature implements [core.Feature].
type Feature struct {
	cfg  Config
	core Daemon

	watcher   *engine.Watcher // nil if neither the plugin nor the proxy is enabled
	known     *knownNetworks  // likewise
	access    *access         // likewise
	endpoints *endpointTable  // likewise
	proxy     *proxy.Proxy    // nil if the proxy is disabled
	listeners proxy.Listeners
	starter   *starter   // nil without the plugin
	resolvers *resolvers // nil without the plugin or without DNS
	handover  *os.File   // has the sockets of the previous run's resolvers; may be nil
}

// New returns the feature.
func New(c Config) *Feature {
	c.PluginSocket = cmp.Or(c.PluginSocket, DefaultPluginSocket)
	return &Feature{cfg: c}
}

// Name implements [core.Feature].
func (*Feature) Name() string { return "Docker" }

// Prepare makes the plugin available before Docker asks for it. Docker's calls wait until the daemon has started.
func (f *Feature) Prepare(s *core.Startup) error {
	if s.DryRun != nil {
		return f.dryRun(s)
	}
	if !f.cfg.Plugin {
		return nil
	}
	relay := plugin.Relay{Socket: f.cfg.PluginSocket, Control: s.Config.HTTPAddr, Version: s.Config.Version}
	handover, err := fetchSockets(s, relay)
	if err != nil {
		return err
	}
	f.handover = handover
	return relay.Start(context.Background(), func() error { return startRelay(relay) })
}

// Init builds the plugin, the proxy and the watcher of Docker's events.
func (f *Feature) Init(s Daemon) error {
	f.core = s
	c := f.cfg
	if !c.Plugin {
		endpoints := slices.DeleteFunc(s.Attachments().List(), func(a api.Attachment) bool {
			return overlayip.ParseOwner(a.ID).Kind != overlayip.DockerEndpoint
		})
		s.Hook(node.Hooks{Problems: func() []problem.Problem { return f.orphans(endpoints) }})
	}
	if !c.Plugin && !c.Proxy {
		return nil
	}
	waitDir, err := s.Config().Files().File("w")
	if err != nil {
		return err
	}
	networks, options, subnet := newNetwork(s), loadNetworkOptions(s), netip.Prefix{}
	if f.known, err = newKnownNetworks(s.Router()); err != nil {
		return err
	}
	networks.known, f.endpoints = f.known, networks.endpoints
	networks.implicitDefault, networks.optionalAPI = c.ImplicitDefault, c.OptionalAPI
	if c.Plugin {
		s.Mux().Handle(plugin.Path, http.StripPrefix(strings.TrimSuffix(plugin.Path, "/"), plugin.Handler(networks, options, s.Log())))
		subnet = s.Config().DefaultSubnet
	}
	domain := s.Config().DNSDomain
	if c.WithoutDNS || s.Config().NoDNS {
		domain = ""
	}
	if c.Plugin && domain != "" {
		f.resolvers = newResolvers(s, f.known, keepSockets(s, c.PluginSocket, f.handover))
		networks.resolvers = f.resolvers
		s.OnClose(f.resolvers.close)
	}
	config := engine.Config{
		Host: c.API, Domain: domain, Subnet: subnet,
		Networks: networks, Options: options, Attachments: containers{s}, Services: containers{s},
		WaitDir: waitDir, NoMulticastRoute: c.NoMulticastRoute, NoHosts: c.NoHosts, Log: s.Log(),
	}
	if c.Plugin && s.IPAM6() != nil {
		config.Subnets6 = networks.Subnets6
	}
	f.watcher, err = engine.New(config)
	if err != nil {
		return err
	}
	f.access, networks.watcher, networks.access.watcher = networks.access, f.watcher, f.watcher
	s.OnClose(f.access.close)
	if c.Plugin {
		obstacles := func() []obstacle { return obstaclesOf(s.IPAM()) }
		f.starter = newStarter(f.watcher, obstacles, loadStops(s, s.Log()), f.access.wake, s.Log())
		networks.starter = f.starter
		s.Hook(node.Hooks{Problems: f.starter.waiting.problems})
	}
	f.known.fetch = f.watcher.ListNetworks
	s.Hooks().Report = append(s.Hooks().Report, func(r *api.Report) { r.NetworkWarnings = f.warnings() })
	s.Hook(node.Hooks{Problems: f.problems, Linger: func(w node.Workload, lost time.Time) time.Duration {
		return graceDelay(overlayip.ParseOwner(w.ID), lost, cmp.Or(f.watcher.Connected(), time.Now()))
	}})
	if !c.Proxy {
		return nil
	}
	if err := f.provideWait(waitDir); err != nil {
		return err
	}
	return f.openProxy(waitDir)
}

func (f *Feature) warnings() []string {
	return slices.Concat(f.watcher.Warnings(), f.known.warnings(), f.access.warnings(),
		f.known.ignoredOptions(f.core.Host().Status().MTU), f.endpoints.warnings())
}

func (f *Feature) problems() []problem.Problem {
	list := problems.OfDocker(f.warnings())
	if f.watcher.Connected().IsZero() {
		host := f.watcher.API().DaemonHost()
		list = append(list, problems.DockerUnreachable.New(host, "not connected to Docker at %s, so %s", host, f.withoutAPI()))
	}
	return list
}

// withoutAPI describes what happens to containers while the daemon cannot reach Docker's API.
func (f *Feature) withoutAPI() string {
	switch {
	case !f.cfg.Plugin:
		return "its containers get no names"
	case f.access.ignoresLabels():
		return "its containers get no names, and start without their access rules because --docker-api is empty"
	}
	return "its containers get no names, and may not start in the driver's networks"
}

// orphans reports the containers that a previous run has attached through the plugin, while any are left.
func (f *Feature) orphans(endpoints []api.Attachment) []problem.Problem {
	count := 0
	for _, a := range endpoints {
		if _, left := f.core.Attachments().Get(a.ID); left {
			count++
		}
	}
	if count == 0 {
		return nil
	}

	return []problem.Problem{problems.DockerPluginOff.New("",
		"without --plugin, the containers in Docker networks (%d on this host) cannot resolve the names of other hosts or start again", count)}
}

// graceDelay postpones the grace period of a container until Docker is available, because Docker may
// start the container again. Available is when Docker came back, or the current time if it is down.
func graceDelay(o overlayip.Owner, lost, available time.Time) time.Duration {
	if o.Kind == overlayip.Sandbox {
		return 0
	}
	return min(max(0, available.Sub(lost)), engineTime)
}

// Run follows Docker's events and serves the proxy.
func (f *Feature) Run(ctx context.Context) error {
	f.resolvers.restore()
	g := group.New(ctx)
	g.Task("names of adopted containers", f.nameAdopted)
	if f.watcher != nil {
		g.Service("events", f.watcher.Run)
		g.Service("network names", f.known.cluster.Run)
	}
	if f.cfg.Plugin {
		g.Service("failed starts", f.starter.run)
	}
	for _, l := range f.listeners.All {
		server := &http.Server{Handler: f.proxy}
		server.RegisterOnShutdown(f.proxy.EndStreams)
		g.Service("API proxy", func(ctx context.Context) error { return httpapi.ServeProxy(ctx, l, server, f.core.Log()) })
	}
	return g.Wait()
}

// nameAdopted registers the DNS names of adopted containers, even if the plugin and the proxy are
// disabled. It runs in the background, because Docker may be slow to answer.
func (f *Feature) nameAdopted(ctx context.Context) error {
	s := f.core
	if s.Names() == nil {
		return nil
	}
	for _, c := range s.Ext().Adopted {
		names := engine.Engine{Host: f.cfg.API}.Names(ctx, c.RuntimeID, s.Config().DNSDomain)
		if len(names) == 0 {
			continue
		}
		err := s.Update(ctx, c.ID, func(w *node.Workload) error {
			if w.Port == c.Port { // otherwise the container has been restarted
				w.Names = append(w.Names, names...)
			}
			return nil
		})
		if err != nil && !errors.Is(err, node.ErrNotAttached) && ctx.Err() == nil {
			s.Log().Warn("container names not registered", "attachment", c.ID, "names", names, "err", err)
		}
	}
	return nil
}

// Identify returns the name and the Compose service of a container. Both are empty if Docker does not
// know the container or is unavailable.
func (f *Feature) Identify(ctx context.Context, id string) (name, compose string) {
	c, _ := engine.Engine{Host: f.cfg.API}.Find(ctx, id)
	return c.Name, c.Compose
}
