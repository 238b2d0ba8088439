// Package diagnostics is the daemon feature behind the metrics, the topology page and the commands
// check, inspect, trace, watch and top.
package diagnostics

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/diagnosis"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/inspect"
	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/examples/weaver/internal/ui"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Config configures the feature. Everything is also available on the control socket.
type Config struct {
	// MetricsAddr is an additional address, host:port, on which metrics are served.
	MetricsAddr string
	// UIAddr is the loopback address, host:port, of the topology page. If empty, it is not served.
	UIAddr string
}

// AddFlags defines the feature's flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	userinput.Var(s, &c.UIAddr, "ui-addr", "", "serve the topology page at this loopback host:port; 'weaver ui' prints its URL", userinput.HostPort)
	userinput.Var(s, &c.MetricsAddr, "metrics-addr", "", "serve metrics at this host:port, in addition to the control socket", userinput.HostPort)
}

type tracer = func(context.Context, trace.Request) (trace.Result, error)

// Feature implements [core.Feature].
type Feature struct {
	cfg      Config
	history  *events.Log
	policies func() *enforce.Enforcer
	extend   func(tracer) tracer

	log           *slog.Logger
	metrics, page net.Listener // nil if not configured
	exporter      http.Handler
	service       *diagnosis.Service
	pageServer    *ui.Server
	probes        *probe.Service
}

// New returns the feature. History is the handler behind the daemon's logger. Policies is called in
// Init, and returns the enforcer of network policies or nil. Extend wraps the function that runs
// traces.
func New(c Config, history *events.Log, policies func() *enforce.Enforcer, extend func(tracer) tracer) *Feature {
	return &Feature{cfg: c, history: history, policies: policies, extend: extend}
}

// Name implements [core.Feature].
func (*Feature) Name() string { return "diagnostics" }

// Prepare opens the listeners. The page has no authentication of users, so it is limited to loopback.
func (f *Feature) Prepare(s *core.Startup) (err error) {
	if f.metrics, err = s.Listen("--metrics-addr", f.cfg.MetricsAddr, false); err != nil {
		return err
	}
	f.page, err = s.Listen("--ui-addr", f.cfg.UIAddr, true)
	return err
}

// Init registers the diagnostic routes of the control socket.
func (f *Feature) Init(s Daemon) (err error) {
	f.service, err = diagnosis.New(diagnosis.Config{
		Version: s.Config().Version, Bus: s.Router(), Switch: s.Switch(), Policies: f.policies(), Decide: s.Decide,
		Report: withoutEnded(s.Host().Ports, s.ReportOf), Names: s.Names(), Log: s.Log(), History: f.history,
		GuardedPeerPort: func() uint16 { return s.Host().Status().Firewall.GuardedPeerPort },
		AwaitCaptures: func(ctx context.Context) {
			if s.Shortcut() != nil { // packet sockets on the containers' ports must see all frames
				s.Shortcut().Refresh(ctx)
			}
		},
	})
	if err != nil {
		return err
	}
	f.log, f.exporter, f.pageServer = s.Log(), status.MetricsHandler(s.ReportOf), ui.Resume(pageSource{f.service, s.Mux()}, pageToken(s))
	s.Hook(node.Hooks{NameChanged: f.service.NameChanged})
	f.service.Register(s.Mux())
	s.Mux().Handle("GET /metrics", f.exporter)
	s.Mux().HandleFunc("GET /ui", func(w http.ResponseWriter, _ *http.Request) { httpapi.WriteJSON(w, f.pageURL()) })
	s.Mux().HandleFunc("POST /trace", core.Handle(f.extend(f.service.Trace), func(trace.Request) string { return "the packet" }))
	report, enforcer := inspectable(s.Host().Ports, s.ReportOf), f.policies()
	s.Mux().HandleFunc("POST /inspect", core.Handle(func(ctx context.Context, r inspect.Request) (inspect.Result, error) {
		return inspect.Container(ctx, r, report(inspect.Query(r)), enforcer)
	}, func(inspect.Request) string { return "the kernel" }))
	f.probes = probe.New(probe.Config{
		Host: s.Host(), Pools: s.Pools, RPC: f.service.RPC(), Report: s.ReportOf, Names: s.Names(), DockerBridge: cmp.Or(s.Config().DockerBridge, "docker0"),
	})
	s.Mux().HandleFunc("POST /probe", func(w http.ResponseWriter, r *http.Request) {
		timeout, _ := time.ParseDuration(r.URL.Query().Get("timeout")) // zero selects the default
		results, err := f.probes.Test(r.Context(), timeout)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		httpapi.WriteJSON(w, results)
	})
	return nil
}

// pageSource gives the page access to the flow records, which another feature serves.
type pageSource struct {
	ui.Source
	http.Handler
}

// Run answers the diagnostic requests of other peers, and serves the metrics and the page.
func (f *Feature) Run(ctx context.Context) error {
	g := group.New(ctx)
	g.Service("diagnosis", f.service.Run)
	g.Service("probes", f.probes.Run)
	if f.metrics != nil {
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", f.exporter)
		server := &http.Server{Handler: mux}
		g.Service("metrics", func(ctx context.Context) error { return httpapi.ServePublic(ctx, f.metrics, server, f.log) })
	}
	if f.page != nil {
		g.Service("topology page", func(ctx context.Context) error {
			return httpapi.Serve(ctx, f.page, &http.Server{Handler: f.pageServer}, f.log)
		})
	}
	return g.Wait()
}

// pageURL returns the URL of the topology page, or "" if it is not served.
func (f *Feature) pageURL() string {
	if f.page == nil {
		return ""
	}
	return f.pageServer.URL(f.page.Addr().String())
}

const keyPageToken = "pagetoken"

// pageToken returns the token of the topology page. It stays the same, so that open pages continue after a restart.
func pageToken(n core.Records) (token string) {
	_, _ = n.Load(keyPageToken, &token)
	if token == "" {
		token = rand.Text()
		_ = n.Save(keyPageToken, token) // after an error, pages have to be opened again
	}
	return token
}

// withoutEnded returns a function that leaves out of reports the containers that have ended, whose addresses are still reserved.
func withoutEnded(listPorts func() ([]string, error), report func(api.Query) api.Report) func(api.Query) api.Report {
	return filterEnded(listPorts, report, func(api.Attachment) bool { return false })
}

// inspectable is like withoutEnded, but keeps parked workloads.
func inspectable(listPorts func() ([]string, error), report func(api.Query) api.Report) func(api.Query) api.Report {
	return filterEnded(listPorts, report, func(att api.Attachment) bool { return att.Parked })
}

func filterEnded(listPorts func() ([]string, error), report func(api.Query) api.Report, keep func(api.Attachment) bool) func(api.Query) api.Report {
	return func(q api.Query) api.Report {
		r := report(q)
		if len(r.Attachments) == 0 {
			return r
		}

		ports, err := listPorts()
		if err != nil {
			return r
		}
		r.Attachments = slices.DeleteFunc(r.Attachments, func(att api.Attachment) bool {
			_, hasPort := slices.BinarySearch(ports, att.Port)
			return !keep(att) && !hasPort && namespace.Gone(att.NetNS)
		})
		return r
	}
}
