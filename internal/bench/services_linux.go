package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
)

// runServices compares connections to a virtual address with connections to a container's own address.
func runServices(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("services", 15, 0.2)
	clients := o.Int("clients", 200, "number of clients that a change of the backends has to reach")
	c, needs, err := o.parsePath(args)
	if err != nil {
		return err
	}
	c.Range, c.Network = netip.MustParsePrefix("10.32.0.0/12"), "bench"
	attach := func(ctx context.Context, p *pair, host int, name, service string) error {
		ns, err := p.hosts[host].Container(name)
		if err == nil {
			_, err = p.clients[host].Attach(ctx, api.AttachRequest{NetNS: ns.Path(), ID: name, Network: c.Network, Service: service})
		}
		return err
	}
	setup := func(ctx context.Context, p *pair) error {
		err := daemons(c)(ctx, p)
		for i := 1; i < *clients && err == nil; i++ {
			err = attach(ctx, p, 0, fmt.Sprint("client", i), "")
		}
		if err == nil {
			_, err = p.clients[1].Attach(ctx, api.AttachRequest{NetNS: p.containers[1].Path(), Network: c.Network, Service: "web"})
		}
		return errors.Join(err, p.awaitBackends(ctx, 1))
	}
	change := figure{"change", "ms", "from the request to attach a backend until all clients on the other host have it", true,
		func(ctx context.Context, p *pair, _ time.Duration) (float64, error) {
			if !p.virtual.IsValid() {
				return 0, errNoFigure
			}
			began := time.Now()
			id := fmt.Sprint("backend", began.UnixMilli())
			err := errors.Join(attach(ctx, p, 1, id, "web"), p.awaitBackends(ctx, 2))
			took := time.Since(began)
			err = errors.Join(err, p.clients[1].Detach(ctx, api.DetachRequest{ID: id}), p.awaitBackends(ctx, 1))
			return took.Seconds() * 1000, errors.Join(err, backoff.Sleep(ctx, 3*time.Second)) // the daemon still reads the conntrack tables
		}}
	return o.runComparison(ctx, out, []mode{
		{name: "direct", about: "to the container's own address, without services", setup: daemons(c)},
		{name: "service", about: "to the virtual address", reference: "direct", bars: map[string]float64{"stream": 0.9, "connections": 0.9}, setup: setup},
	}, []figure{streamFigure, connectionsFigure, change}, needs...)
}

// awaitBackends waits until the first host reports a number of backends, which it does once all of its
// clients have the rules.
func (p *pair) awaitBackends(ctx context.Context, backends int) error {
	for {
		r, err := p.clients[0].Report(ctx)
		if len(r.Services) == 1 && len(r.Services[0].Addrs) > 0 && len(r.Services[0].Backends) == backends {
			p.virtual = r.Services[0].Addrs[0]
			return nil
		}
		if err = errors.Join(err, backoff.Sleep(ctx, 10*time.Millisecond)); err != nil {
			return err
		}
	}
}

// dialed returns the address at which a client reaches a listener.
func (p *pair) dialed(listener netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(cmp.Or(p.virtual, listener.Addr()), listener.Port())
}
