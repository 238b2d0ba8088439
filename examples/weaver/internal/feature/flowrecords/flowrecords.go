// Package flowrecords is the daemon feature that records connections, names their ends, and exports
// them with IPFIX.
package flowrecords

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/flowlog/ipfix"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// The gossip channel and the method with which hosts ask each other for records.
const (
	rpcChannel = "weaver-flows"
	rpcMethod  = "query"
)

// rpcTimeout keeps one silent host from delaying a query until the query's own deadline.
const rpcTimeout = 5 * time.Second

// Sources provide what other features know about containers.
type Sources struct {
	// Policies is called in Init, and returns the enforcer of network policies or nil.
	Policies func() *enforce.Enforcer
	// Container returns the name and the Compose service of a Docker container, or empty strings.
	Container func(ctx context.Context, id string) (name, compose string)
}

// Feature implements [core.Feature].
type Feature struct {
	cfg     Config
	sources Sources

	core      Daemon
	enforcer  *enforce.Enforcer // nil if no policies are enforced
	directory *directory
	publisher *publisher
	services  *services
	store     *flows.Store
	recorder  *flowlog.Recorder
	collector *collector      // nil if records are not exported
	exporter  *ipfix.Exporter // likewise
	rpc       *rpc.Service
}

// New returns the feature.
func New(c Config, s Sources) *Feature { return &Feature{cfg: c, sources: s} }

// Name implements [core.Feature].
func (*Feature) Name() string { return "flow records" }

// Init builds the recorder and registers the routes. If records are off, it only removes what a
// previous run may have left behind.
func (f *Feature) Init(s Daemon) (err error) {
	f.core = s
	f.addRoutes(s.Mux())
	if !f.cfg.Enabled() {
		if err := flowlog.Reset(s.Config().Bridge); err != nil {
			s.Log().Warn("settings for flow records not reverted", "err", err)
		}
		return nil
	}
	if err := f.cfg.CheckMode(s.Mode()); err != nil {
		return err
	}
	f.enforcer, f.services, f.store = f.sources.Policies(), newServices(f.cfg.Services, s.Log()), flows.NewStore(f.describe)
	if f.directory, err = newDirectory(s.Router()); err != nil {
		return err
	}
	f.publisher = newPublisher(s, f.directory, f.sources.Container, f.cfg.Collector != "")
	if f.rpc, err = rpc.New(rpc.Config{Bus: s.Router(), Channel: rpcChannel, Timeout: rpcTimeout}); err != nil {
		return err
	}
	rpc.Handle(f.rpc, rpcMethod, func(_ context.Context, _ peer.Name, r flows.Request) (flows.Response, error) {
		response := f.store.Respond(r)
		response.Recorder = f.status()
		return response, nil
	})
	if f.cfg.Collector != "" {
		name := uint64(s.Router().Self().Name)
		f.collector = &collector{address: f.cfg.Collector}
		if f.exporter, err = ipfix.New(ipfix.Config{Writer: f.collector, Domain: uint32(name ^ name>>32)}); err != nil {
			return err
		}
	}
	f.recorder, err = flowlog.New(flowlog.Config{Bridge: s.Config().Bridge, Subnets: f.subnets, Select: f.directory.involvesThisHost, Report: f.record, Log: s.Log()})
	s.Hooks().Report = append(s.Hooks().Report, f.report)
	s.Hook(node.Hooks{
		NeedsNetfilter: "flow records are on",
		Denied:         f.recordListDenial,
		Problems:       func() []problem.Problem { return problems.OfFlows(f.health()) },
	})
	return err
}

// subnets returns the subnets of this host's containers, and the default subnets for future containers.
func (f *Feature) subnets() (list []netip.Prefix) {
	if f.core.IPAM() != nil {
		list = append(list, f.core.Config().DefaultSubnet)
	}
	if f.core.IPAM6() != nil {
		if _, subnet := f.core.IPAM6().Prefixes(); subnet.IsValid() {
			list = append(list, subnet)
		}
	}
	for _, att := range f.core.Attachments().List() {
		for _, addr := range att.Addresses {
			list = append(list, addr.Masked())
		}
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

func (f *Feature) record(u flowlog.Update) {
	if export := f.store.Add(&u); export && f.exporter != nil {
		f.exporter.Export(u)
	}
}

// status returns the recorder's status. Denied packets that were not recorded count as dropped events.
func (f *Feature) status() snapshot.Recorder {
	s := f.recorder.Status()
	if f.enforcer != nil {
		s.Dropped += f.enforcer.Status().Unreported
	}
	return s
}

// health returns the status of the recorder and the exporter.
func (f *Feature) health() api.FlowStatus {
	s := api.FlowStatus{Recorder: f.status()}
	if f.exporter != nil {
		s.Export = new(f.exporter.Status())
	}
	return s
}

func (f *Feature) report(r *api.Report) {
	r.Flows = new(f.health())
	r.Flows.Rules = f.store.Rules()
}

// Run records connections and answers the requests of other hosts.
func (f *Feature) Run(ctx context.Context) error {
	if !f.cfg.Enabled() {
		return nil
	}
	f.publisher.publish()
	g := group.New(ctx)
	g.Service("directory", f.directory.run)
	g.Every(publishInterval, f.publisher.publish)
	g.Service("names of Docker containers", f.publisher.inspect)
	g.Service("names of Services", f.services.run)
	g.Service("requests", f.rpc.Run)
	g.Every(time.Second, f.store.Refresh)
	g.Every(time.Minute, f.directory.expire)
	g.Every(time.Minute, func() { f.store.KeepRules(f.existingRules()) })
	exporting, stopExport := context.WithCancel(context.WithoutCancel(ctx))
	defer stopExport()
	g.Task("recorder", func(ctx context.Context) error {
		defer stopExport() // after the recorder's last updates
		// A kernel without conntrack must not stop the network. The recorder's status shows the fault.
		if err := f.recorder.Run(ctx); err != nil {
			f.core.Log().Warn("flow recorder stopped", "err", err)
		}
		<-ctx.Done()
		return nil
	})
	if f.enforcer != nil {
		g.Service("denied connections", func(ctx context.Context) error { return f.enforcer.Watch(ctx, f.recordDenial) })
	}
	if f.exporter != nil {
		defer f.collector.close()
		g.Task("IPFIX export", func(context.Context) error { return f.exporter.Run(exporting) })
	}
	return g.Wait()
}

// cluster returns the means to query all hosts.
func (f *Feature) cluster() flows.Cluster {
	return flows.Cluster{
		Hosts: func() (list []flows.Host) {
			for _, m := range f.core.Router().Members() {
				list = append(list, flows.Host{Peer: m.Name, Name: cmp.Or(m.Nickname, m.Name.String()), Recording: f.directory.records(m.Name)})
			}
			return list
		},
		Call: func(ctx context.Context, to peer.Name, r flows.Request) (response flows.Response, err error) {
			err = f.rpc.Call(ctx, to, rpcMethod, r, &response)
			return response, err
		},
	}
}
