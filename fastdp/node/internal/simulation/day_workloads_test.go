package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// This file has what users and their workloads do on an ordinary day.

// An app is a container or a guest on one host.
type app struct {
	on      *machine
	request node.Request

	attached node.Workload
	endpoint *endpoint // nil until the app has run
}

// call makes a request to a host's daemon, and reports whether it has succeeded.
func (d *day) call(m *machine, what string, request func(context.Context, *node.Node) error) bool {
	ctx, cancel := context.WithTimeout(d.t.Context(), d.patience)
	defer cancel()
	return d.Call(d.event("%s on %s", what, m), func() error { return request(ctx, m.Node()) })
}

// createShop creates the network "shop", which has the default size of 254 addresses.
func (d *day) createShop(m *machine) {
	d.call(m, "create a network", func(ctx context.Context, n *node.Node) error {
		_, err := n.Parts().Networks.Create(ctx, network.Network{Name: "shop"})
		return err
	})
}

// newContainer describes a container whose DNS name is its ID.
func (d *day) newContainer(m *machine, network string) *app {
	number := d.s.workloads.nextNumber()
	id := fmt.Sprint("box", number)

	r := node.Request{ID: id, NetNS: id, Network: network, Names: []string{id}}
	if network == "" {
		r.MAC = containerMAC(number)
	}
	return &app{on: m, request: r}
}

// newGuest describes a kept virtual machine in the default network.
func (d *day) newGuest(m *machine) *app {
	a := d.newContainer(m, "")
	a.request.NetNS = ""
	a.request.TAP = true
	a.request.Keep = true
	return a
}

// tryRun attaches and starts an app, and reports whether that has succeeded. An app that has run
// before must get the same addresses again.
func (d *day) tryRun(a *app) bool {
	if !a.request.TAP {
		a.on.AddNetNS(a.request.NetNS)
	}

	return d.call(a.on, "attach "+a.request.ID, func(ctx context.Context, n *node.Node) error {
		w, err := n.Attach(ctx, a.request)
		if err != nil {
			return err
		}
		if a.endpoint != nil && !slices.Equal(w.Addresses, a.attached.Addresses) {
			return fmt.Errorf("got %v instead of %v", w.Addresses, a.attached.Addresses)
		}

		e := &endpoint{id: w.ID, host: a.on.host}
		e.NIC = a.on.Plug(w, func(data []byte) { d.s.traffic.receive(e, data) })
		a.endpoint = e
		a.attached = w
		return nil
	})
}

// run is like tryRun, for an app without which the story cannot continue.
func (d *day) run(a *app) *app {
	require.True(d.t, d.tryRun(a), "%s does not start on %s", a.request.ID, a.on)
	return a
}

// runOnEach runs a new container on each of some hosts.
func (d *day) runOnEach(machines []*machine, network string) (apps []*app) {
	for _, m := range machines {
		apps = append(apps, d.run(d.newContainer(m, network)))
	}
	return apps
}

// drain detaches all workloads of a host.
func (d *day) drain(m *machine) {
	for _, w := range m.Node().Workloads() {
		d.call(m, "detach "+w.ID, func(ctx context.Context, n *node.Node) error { return n.Detach(ctx, w.ID) })
	}
}

// lookUp resolves the name of a server once.
func (d *day) lookUp(client, server *app) {
	d.call(client.on, "look up "+server.attached.ID, func(context.Context, *node.Node) error {
		addrs := client.on.Resolve(client.attached, server.attached.ID)
		if !slices.Contains(addrs, server.attached.Addresses[0].Addr()) {
			return fmt.Errorf("got %v", addrs)
		}
		return nil
	})
}

// reach waits until a client can open a connection to a server. Like ARP, it repeats a broadcast every
// second until the answer arrives. These frames count as a wait, and not as losses.
func (d *day) reach(client, server *app) {
	d.call(client.on, "reach "+server.endpoint.String(), func(ctx context.Context, _ *node.Node) error {
		for !d.exchange(client.endpoint, server.endpoint) {
			if ctx.Err() != nil {
				return errors.New("no answer")
			}
			time.Sleep(time.Second)
		}
		return nil
	})
}

// exchange reports whether a broadcast and its unicast answer arrive.
func (d *day) exchange(client, server *endpoint) bool {
	if !d.arrives(d.s.traffic.broadcast(client), server) {
		return false
	}

	answer, data := d.s.traffic.newFrame(nil, server.MAC, client.MAC)
	server.Send(data)
	return d.arrives(answer, client)
}

func (d *day) arrives(f *frame, at *endpoint) (arrived bool) {
	time.Sleep(tick)
	d.s.traffic.inspect(func() { arrived = slices.Contains(f.receivers, at) })
	return arrived
}

// converse connects two apps, which then exchange frames for as long as both run.
func (d *day) converse(client, server *app) {
	d.reach(client, server)
	require.True(d.t, d.s.traffic.converse(client.endpoint, server.endpoint), "too many conversations")
	d.firstFlow.Do(func() { d.every(frameInterval, d.s.traffic.send) })
}

// keepInFlight lets some time pass, during which every conversation always has a frame on its way. At the usual
// rate, only chance would reveal that a change of path loses such frames.
func (d *day) keepInFlight(length time.Duration) {
	for range length / lanDelay {
		d.s.traffic.send()
		time.Sleep(lanDelay)
	}

	time.Sleep(tick) // for the last frames to arrive
}
