// Package observer joins a cluster as a peer without containers, so that the topology page can be
// shown on a machine that has no daemon.
package observer

import (
	"cmp"
	"context"
	"log/slog"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// Config configures an [Observer].
type Config struct {
	Peers    []string // peers to connect to, each host or host:port
	Password []byte   // the cluster's password; empty if it is unencrypted
	Log      *slog.Logger

	// MinSecurity is the weakest handshake to accept. The default is [mesh.SecurityPAKE].
	MinSecurity mesh.Security
	// Plaintext and AllowWeakPassword are as in [mesh.Config].
	Plaintext, AllowWeakPassword bool
}

// Observer is a peer that only queries other peers. It implements ui.Source.
type Observer struct {
	router    *mesh.Router
	rpc       *daemonrpc.Service
	collector *topology.Collector
	events    *events.Recorder
}

// New returns an observer with a random name. It connects to the given peers only.
func New(c Config) (*Observer, error) {
	name := peer.StationName(peer.Random()) // the other peers do not expect a station back
	o := &Observer{}

	var err error
	host, _ := os.Hostname()
	o.router, err = mesh.New(mesh.Config{
		Name: name, Nickname: "ui on " + cmp.Or(host, "a machine without a name"), Password: c.Password, MinSecurity: c.MinSecurity,
		Plaintext: c.Plaintext, AllowWeakPassword: c.AllowWeakPassword,
		Targets: c.Peers, NoDiscovery: true, Log: c.Log,
	})
	if err != nil {
		return nil, err
	}

	// Weave Net closes its connections to a peer without a data plane.
	plane := dataplane.Config{Router: o.router, Relay: true, Carriers: []dataplane.Carrier{dataplane.Sleeve{}}, Log: c.Log}
	if _, err := dataplane.Attach(plane); err != nil {
		return nil, err
	}

	if o.rpc, err = daemonrpc.New(o.router); err != nil {
		return nil, err
	}
	o.collector = topology.NewCollector(o.router, o.rpc, func() []mesh.PeerStatus { return o.router.Status().Peers })
	o.events = events.NewRecorder(o.state)
	rpc.Handle(o.rpc.Service, topology.Method, func(context.Context, peer.Name, struct{}) (any, error) {
		st := o.router.Status()
		return topology.Host{Peer: st.Name, Nickname: st.Nickname, Problems: st.Problems, Links: topology.Links(st.Connections, nil)}, nil
	})
	return o, nil
}

// state has the hosts of the mesh only.
func (o *Observer) state() events.State {
	s := events.State{Hosts: map[string]string{}}
	for _, m := range o.router.Members() {
		s.Hosts[m.Name.String()] = m.Nickname
	}
	return s
}

// Run runs the peer until ctx is canceled.
func (o *Observer) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{o.router.Run, o.rpc.Run, o.events.Run} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

// Wait blocks until the first peer is connected. If it fails, the error gives the cause, such as a
// wrong password.
func (o *Observer) Wait(ctx context.Context) error { return o.router.WaitPeers(ctx, 1) }

// Topology implements ui.Source.
func (o *Observer) Topology(ctx context.Context, f func(topology.Update) error) error {
	return o.collector.Watch(ctx, f)
}

// Events implements ui.Source.
func (o *Observer) Events(ctx context.Context, f func([]events.Event) error) error {
	return o.events.Watch(ctx, 0, f)
}
