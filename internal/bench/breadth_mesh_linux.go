package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"

	"github.com/hashicorp/memberlist"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	usualRouters = 2
	usualStreams = 8 // thirty times as many must fit the 256 streams that a peer may open to one service
	messageSize  = 1024
)

// A meshFixture is a mesh with open streams, and a memberlist cluster of the same size.
type meshFixture struct {
	inputs
	routers  []*mesh.Router
	topic    *gossip.Topic
	received chan struct{} // gets a value from each peer that receives a message of the topic
	rpc      *rpc.Service
	streams  []net.Conn
	tls      net.Conn
	lists    []*memberlist.Memberlist
}

func (f *meshFixture) about() string {
	return fmt.Sprintf("mesh: %d peers, %d open streams", f.in.count(usualRouters), f.in.count(usualStreams))
}

func (f *meshFixture) calls(ctx context.Context) []call {
	message, other := make([]byte, messageSize), hostPeer(1)
	const target = "127.0.0.1:9" // nothing listens there

	return []call{
		{item("mesh.Router.Member"), func() error { return found(f.routers[0].Member(other)) }},
		{listing("mesh.Router.Members").beside("memberlist Members"), value(func() any { return f.routers[0].Members() })},
		{peerOp("memberlist Members"), value(func() any { return f.lists[0].Members() })},
		{listing("mesh.Router.Peers"), value(func() any { return f.routers[0].Peers() })},
		{listing("mesh.Router.Status"), value(func() any { return f.routers[0].Status() })},
		{item("mesh.Router.Ping").beside("memberlist Ping"), func() error { return errorOf(f.routers[0].Ping(ctx, other)) }},
		{peerOp("memberlist Ping"), func() error {
			return errorOf(f.lists[0].Ping(f.lists[1].LocalNode().Name, net.UDPAddrFromAddrPort(clusterAddress(1))))
		}},
		{item("mesh.Router.Connect and Forget"), func() error {
			defer f.routers[0].Forget(target)
			return f.routers[0].Connect(false, target)
		}},
		{item("mesh.Router.Dial and Close"), func() error { return dialAndClose(f.routers[0].Dial(ctx, other, "short")) }},
		{item("mesh stream, a round trip").beside("TLS"), func() error { return roundTrip(pick(f.random, f.streams), message) }},
		{peerOp("TLS"), func() error { return roundTrip(f.tls, message) }},
		{item("rpc.Service.Call").beside("memberlist SendReliable"), func() error { return f.rpc.Call(ctx, other, "echo", "text", new(string)) }},
		{peerOp("memberlist SendReliable"), func() error { return f.lists[0].SendReliable(f.lists[1].LocalNode(), []byte("text")) }},

		// These calls make every peer work.
		{listing("gossip.Topic.Publish, at all peers"), func() error { return f.publish(ctx, message) }},
		{listing("mesh.Router.SetMeta, at all peers"), paced(func() error { return f.routers[0].SetMeta(fmt.Sprint(f.random.Uint32())) })},
	}
}

func (f *meshFixture) open(ctx context.Context, g *group, _ string) (err error) {
	if f.routers, err = g.startMesh(ctx, f.in.count(usualRouters)); err != nil {
		return err
	}

	f.received = make(chan struct{}, len(f.routers))
	for i, r := range f.routers {
		topic, errTopic := gossip.OpenTopic(r, "topic", func(from peer.Name, _ []byte) {
			if from != hostPeer(i) {
				f.received <- struct{}{}
			}
		})
		calls, err := rpc.New(rpc.Config{Bus: r})
		if err := errors.Join(errTopic, err); err != nil {
			return err
		}

		rpc.Handle(calls, "echo", func(_ context.Context, _ peer.Name, text string) (string, error) { return text, nil })
		g.run(ctx, calls.Run)
		if i == 0 {
			f.topic, f.rpc = topic, calls
		}
	}

	return errors.Join(f.openStreams(ctx, g), f.openTLS(g), f.startMemberlist(g))
}

// startMesh starts routers on the loopback device, and waits until they form a full mesh. Router i is hostPeer(i).
func (g *group) startMesh(ctx context.Context, count int) (routers []*mesh.Router, err error) {
	address := func(i int) netip.AddrPort { return netip.AddrPortFrom(clusterAddress(i).Addr(), mesh.DefaultPort) }
	for i := range count {
		c := mesh.Config{Name: hostPeer(i), Listen: address(i), Password: []byte(benchPassword), FullMesh: count}
		if i > 0 {
			c.Targets = []string{address((i - 1) / 2).String()}
		}
		r, err := mesh.New(c)
		if err != nil {
			return nil, err
		}
		g.run(ctx, r.Run)
		routers = append(routers, r)
	}

	// The routers know each other long before the last handshake has ended.
	pending := func(c mesh.ConnStatus) bool { return c.State != "established" }
	for _, r := range routers {
		err := poll(ctx, func() (bool, error) {
			return len(slices.DeleteFunc(r.Status().Connections, pending)) == count-1, nil
		})
		if err != nil {
			return nil, err
		}
	}
	return routers, nil
}

func (f *meshFixture) openStreams(ctx context.Context, g *group) error {
	for _, service := range []string{"short", "lasting"} {
		l, err := f.routers[1].Listen(service)
		if err != nil {
			return err
		}
		g.serveEcho(l)
	}

	for range f.in.count(usualStreams) {
		stream, err := f.routers[0].Dial(ctx, hostPeer(1), "lasting")
		if err != nil {
			return err
		}
		f.streams = append(f.streams, stream)
	}
	return nil
}

func (f *meshFixture) openTLS(g *group) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return errors.Join(err, l.Close())
	}

	l, f.tls = secureWithTLS(l, conn)
	g.serveEcho(l)
	return nil
}

func (f *meshFixture) startMemberlist(g *group) error {
	for i := range f.routers {
		list, err := memberlist.Create(memberlistConfig(i))
		if err != nil {
			return err
		}
		g.add(list.Shutdown)
		f.lists = append(f.lists, list)
	}

	// Each join exchanges the whole state, so the second pass tells every peer of all other peers.
	for _, list := range slices.Concat(f.lists, f.lists) {
		if _, err := list.Join([]string{clusterAddress(0).String()}); err != nil {
			return err
		}
	}
	return nil
}

// publish sends a message, and waits until all other peers have received it.
func (f *meshFixture) publish(ctx context.Context, message []byte) error {
	if err := f.topic.Publish(ctx, message); err != nil {
		return err
	}
	for range f.routers[1:] {
		select {
		case <-f.received:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// serveEcho sends back what the connections of a listener receive, until the group is closed.
func (g *group) serveEcho(l net.Listener) {
	g.add(func() error {
		_ = l.Close() // its router may have stopped
		return nil
	})
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = io.CopyBuffer(conn, conn, make([]byte, messageSize)) // the client reports a failure
			}()
		}
	}()
}

// roundTrip sends a message to serveEcho, and waits for the echo.
func roundTrip(conn net.Conn, message []byte) error {
	if _, err := conn.Write(message); err != nil {
		return err
	}
	return errorOf(io.ReadFull(conn, message))
}

// dialAndClose takes the results of a dial to serveEcho. It closes the connection after one round trip.
func dialAndClose(conn net.Conn, err error) error {
	if err != nil {
		return err
	}
	return errors.Join(roundTrip(conn, []byte{0}), conn.Close())
}
