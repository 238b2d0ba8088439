package main

import (
	"context"
	"errors"
	"net"

	"github.com/overweave/overweave/sleeve/station"
)

// A stationFixture is a client station and a server station in a cluster.
type stationFixture struct {
	inputs
	client          *station.Node
	conn            net.Conn
	names, services []string
}

func (f *stationFixture) about() string { return "station: " + f.in.aboutCluster() }

func (f *stationFixture) calls(ctx context.Context) []call {
	message := make([]byte, messageSize)
	resolve := func(names *[]string) func() error {
		return func() error { return errorOf(f.client.Resolve(ctx, pick(f.random, *names))) }
	}

	return []call{
		{item("station.Node.Resolve, a name"), resolve(&f.names)},
		{item("station.Node.Resolve, a service"), resolve(&f.services)},
		{item("station.Node.Dial and Close"), func() error { return dialAndClose(f.client.DialContext(ctx, "tcp", "server:7")) }},
		{item("station connection, a round trip"), func() error { return roundTrip(f.conn, message) }},
		{item("station.Node.Listen and Close"), func() error {
			l, err := f.client.Listen("tcp", ":80")
			if err != nil {
				return err
			}
			return l.Close()
		}},
		{listing("station.Node.Networks"), value(func() any { return f.client.Networks() })},
		{listing("station.Node.Routes"), value(func() any { return f.client.Routes() })},
		{listing("station.Node.Status"), value(func() any { return f.client.Status() })},
		{listing("station.Join and Close"), func() (err error) {
			var g group
			defer g.close(&err)
			return errorOf(f.join(ctx, &g, ""))
		}},
	}
}

func (f *stationFixture) open(ctx context.Context, g *group, _ string) error {
	f.names, f.services = f.in.names(), f.in.services()
	if err := g.startOthers(ctx, othersConfig{Input: f.in, Listen: othersAddr}); err != nil {
		return err
	}

	server, err := f.join(ctx, g, "server")
	if err != nil {
		return err
	}
	l, err := server.Listen("tcp", ":7")
	if err != nil {
		return err
	}
	g.serveEcho(l)

	if f.client, err = f.join(ctx, g, "client"); err != nil {
		return err
	}
	f.conn, err = f.client.DialContext(ctx, "tcp", "server:7")
	return err
}

// join starts a station, and waits until it resolves the last name and the last service of the cluster.
func (f *stationFixture) join(ctx context.Context, g *group, hostname string) (*station.Node, error) {
	n, err := station.Join(ctx, station.Config{Peers: []string{othersAddr}, Password: benchPassword, Hostname: hostname})
	if err != nil {
		return nil, err
	}
	g.add(n.Close)

	return n, poll(ctx, func() (bool, error) {
		err := errors.Join(errorOf(n.Resolve(ctx, f.names[len(f.names)-1])), errorOf(n.Resolve(ctx, f.services[len(f.services)-1])))
		return err == nil, err
	})
}
