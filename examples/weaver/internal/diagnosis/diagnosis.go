// Package diagnosis provides the daemon's side of the troubleshooting commands. It combines packet
// traces, the event log, traffic measurement and bug reports into one [Service].
package diagnosis

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/examples/weaver/internal/traffic"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Config configures a [Service].
type Config struct {
	Version  string
	Bus      gossip.Bus // must not be running yet
	Switch   *vswitch.Switch
	Policies *enforce.Enforcer // nil if none are enforced
	Report   func(api.Query) api.Report
	Names    *dns.Table // nil if DNS is disabled; pass its changes to Service.NameChanged
	Log      *slog.Logger
	History  *events.Log // the daemon's log
	// AwaitCaptures, if not nil, is called when a trace has opened its packet sockets. It returns
	// when no frames bypass them.
	AwaitCaptures func(context.Context)
	// Decide, if not nil, lets traces explain access rules; see [trace.Config].
	Decide func(allow.Connection) allow.Decision
	// GuardedPeerPort, if not nil, lets traces explain the guard of the peer ports; see [trace.Config].
	GuardedPeerPort func() uint16
}

// Service answers diagnostic requests from this host's clients and from other peers.
type Service struct {
	cfg       Config
	rpc       *daemonrpc.Service
	agent     *trace.Agent
	events    *events.Recorder
	names     changedNames
	talks     *traffic.Talks
	describer *topology.Describer
	collector *topology.Collector
	idle      *time.Timer  // stops sampling when nothing asks for the traffic any more
	archives  atomic.Int32 // requests for an archive in progress
}

// Denied connections become events at a limited rate, since these would push out all others.
const (
	deniedInterval = 5 * time.Second
	deniedBurst    = 20
)

// sampleTime is how long packets are sampled after the traffic was asked for.
const sampleTime = 20 * time.Second

// New returns a Service. It answers other peers only while [Service.Run] is running.
func New(c Config) (*Service, error) {
	service, err := daemonrpc.New(c.Bus)
	if err != nil {
		return nil, err
	}
	s := &Service{cfg: c, rpc: service, talks: traffic.NewTalks(c.Log)}
	service.Outage = s.outage
	s.agent = trace.NewAgent(trace.Config{
		Bus: c.Bus, RPC: service, Report: c.Report, Switch: c.Switch, Policies: c.Policies, Log: c.Log, Resolve: s.resolve,
		AwaitCaptures: c.AwaitCaptures, Decide: c.Decide, GuardedPeerPort: c.GuardedPeerPort,
	})
	s.events = events.NewRecorder(s.state)
	c.History.Record(s.events)
	s.describer = topology.NewDescriber(s.talks)
	s.collector = topology.NewCollector(c.Bus, service, func() []mesh.PeerStatus { return c.Report(api.Query{Peers: true}).Router.Peers })
	s.collector.Presence = func() []snapshot.PeerPresence { return c.Report(api.Query{Presence: true}).Presence }
	s.idle = time.AfterFunc(sampleTime, s.talks.Close)
	rpc.Handle(service.Service, topology.Method, func(context.Context, peer.Name, struct{}) (any, error) { return s.Describe(), nil })
	rpc.Handle(service.Service, methodAbout, func(context.Context, peer.Name, struct{}) (any, error) {
		return about{Version: c.Version, Now: time.Now(), MTU: c.Report(api.Query{Bridge: true}).Bridge.MTU}, nil
	})
	rpc.Handle(service.Service, methodReport, func(ctx context.Context, _ peer.Name, r reportRequest) (any, error) { return pack(s.files(ctx, r)) })
	return s, nil
}

// Run serves requests and records events until ctx is canceled.
func (s *Service) Run(ctx context.Context) error {
	stop := s.cfg.Switch.Forwarder().Watch(func(c vswitch.Change) {
		if c.Station == (overlay.MAC{}) { // links or routes
			s.events.Poke()
		}
	})
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.rpc.Run(ctx) })
	g.Go(func() error { return s.events.Run(ctx) })
	if s.cfg.Policies != nil {
		g.Go(func() error {
			few := ratelimit.Limiter{Interval: deniedInterval, Burst: deniedBurst}
			_ = s.cfg.Policies.Watch(ctx, func(d enforce.Denied) error { // until ctx ends
				if few.Allow(time.Now()) {
					s.cfg.Policies.View(func(state *policy.State) { s.events.Add(denial(state, d)) })
				}
				return nil
			})
			return nil
		})
	}
	err := g.Wait()
	s.idle.Stop()
	s.talks.Close()
	_ = s.agent.Close() // it does not fail
	return err
}

// RPC returns the service on which other peers send diagnostic requests. Add handlers before Run.
func (s *Service) RPC() *daemonrpc.Service { return s.rpc }

// Trace follows a packet from one container to another.
func (s *Service) Trace(ctx context.Context, r trace.Request) (trace.Result, error) {
	return s.agent.Trace(ctx, r)
}

// Describe returns the state and traffic of this host. The first call starts sampling the
// containers' packets, and sampling stops 20 seconds after the last call.
func (s *Service) Describe() topology.Host {
	s.idle.Reset(sampleTime)
	return s.describer.Describe(time.Now(), s.cfg.Report(topology.HostQuery))
}

// Topology implements ui.Source.
func (s *Service) Topology(ctx context.Context, f func(topology.Update) error) error {
	return s.collector.Watch(ctx, f)
}

// Events implements ui.Source.
func (s *Service) Events(ctx context.Context, f func([]events.Event) error) error {
	return s.events.Watch(ctx, 0, f)
}
