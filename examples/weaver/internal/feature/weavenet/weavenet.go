// Package weavenet is the daemon feature for compatibility with Weave Net 2.8 on this host. It serves
// Weave Net's HTTP API, imports its data file, and hands the host back to it.
package weavenet

import (
	"context"
	"net"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/internal/weaveapi"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh"
)

// Config configures the feature.
type Config struct {
	// Addr is a loopback address, host:port, on which Weave Net's HTTP API is served to root. Other
	// users get only /status, /ready and /metrics. The API is also served on the control socket,
	// unless other hosts can reach that socket.
	Addr string
	// StatusAddr is an address, host:port, on which the status and the metrics are served. Only root
	// on this host also gets the report and the DNS records.
	StatusAddr string
	// Import is the data file of Weave Net 2.8 from which a new peer imports its name, allocations
	// and address space, or ImportAuto. If it is empty, nothing is imported.
	Import string
	// Replace enables [Config.ReplaceRunning].
	Replace bool
	// Level is the inherited level of security, which the host keeps for its next start. It is empty if the
	// level was given or is the default. See [Config.InheritedLevel].
	Level mesh.Security
}

// AddFlags defines the feature's flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	userinput.Var(s, &c.Import, "import", ImportAuto, "Weave Net 2.8 data file from which a new peer imports its name and addresses; empty disables the import", input.Text)
	s.BoolVar(&c.Replace, "replace-weave-net", false, "if Weave Net is running on this host, prepare to start, kill it, and take its place")
	userinput.Var(s, &c.Addr, "weave-addr", "", "serve Weave Net's API to root at this loopback host:port; other users get only /status, /ready and /metrics", userinput.HostPort)
	userinput.Var(s, &c.StatusAddr, "status-addr", "", "serve the status and metrics in Weave Net's format at this host:port", userinput.HostPort)
}

// Feature implements [core.Feature].
type Feature struct {
	cfg            Config
	proxyAddresses func() []string
	readOnly       bool

	core        Daemon
	control     string       // address of the control socket
	api, status net.Listener // nil if not configured
	mux         *http.ServeMux
}

// New returns the feature. ProxyAddresses returns the addresses of the proxy for Docker's API, and is
// nil if there is no proxy. ReadOnly limits even root to the status and the report on c.Addr.
func New(c Config, proxyAddresses func() []string, readOnly bool) *Feature {
	return &Feature{cfg: c, proxyAddresses: proxyAddresses, readOnly: readOnly}
}

// Name implements [core.Feature].
func (*Feature) Name() string { return "Weave Net compatibility" }

// Prepare looks for data to import and opens the listeners. The kernel knows only the users of
// this host, so the complete API is limited to loopback.
func (f *Feature) Prepare(s *core.Startup) (err error) {
	var data dataFile
	if s.DryRun != nil {
		data, err = f.cfg.previewImport(s.Config, s.State)
	} else {
		data, err = importWeaveNet(s.Config, f.cfg.Import, s.State, readWeaveNet)
	}
	if err != nil {
		return err
	}
	s.Import = data.asImport(s.State, s.Log)

	// After the import, nothing else shows that this start was a takeover, and the process may be killed before Init.
	if f.cfg.Level != "" && s.DryRun == nil {
		if err := keepLevel(s.Config, f.cfg.Level); err != nil {
			return err
		}
	}

	f.control = s.Config.HTTPAddr
	if f.api, err = s.Listen("--weave-addr", f.cfg.Addr, true); err != nil {
		return err
	}
	f.status, err = s.Listen("--status-addr", f.cfg.StatusAddr, false)
	return err
}

// Init adds Weave Net's API to the control socket.
func (f *Feature) Init(s Daemon) error {
	f.core = s
	f.mux = weaveapi.NewMux(weaveapi.Config{
		Report: s.ReportOf, IPAM: s.IPAM(), IPv6: s.IPAM6(), Names: s.Names(), AddName: s.Ext().WeaveNet.AddName,
		Host: apiHost{s.Ext().WeaveNet, s}, ProxyAddresses: f.proxyAddresses, Log: s.Log(),
		Unrestrict: s.Ext().WeaveNet.Unrestrict,
		Allocated:  s.Ext().WeaveNet.AddWorkload,
		Anonymous:  func(addr netip.Addr) error { return s.Owners().SetExternal(addr, true) },
	})
	s.Hooks().Control = append(s.Hooks().Control, f.withAPI)

	// The level ends only now, so that a start that fails changes nothing.
	if f.cfg.Level == "" {
		return keepLevel(*s.Config(), "")
	}
	return nil
}

// Run serves the listeners.
func (f *Feature) Run(ctx context.Context) error {
	g, s := group.New(ctx), f.core
	if f.api != nil {
		g.Service("API", func(ctx context.Context) error { return httpapi.Serve(ctx, f.api, f.apiServer(), s.Log()) })
	}
	if f.status != nil {
		g.Service("status", func(ctx context.Context) error { return httpapi.ServePublic(ctx, f.status, f.statusServer(), s.Log()) })
	}
	return g.Wait()
}
