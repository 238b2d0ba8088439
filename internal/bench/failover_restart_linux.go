package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/rig/steady"
)

const (
	// restartTarget is the aim for the longest delay of a frame or a lookup.
	restartTarget = 200 * time.Millisecond
	// restartPause lets a daemon with 500 workloads finish verifying them.
	restartPause = 5 * time.Second
	// answerGrace is how long an answer may take before its probe counts as lost.
	answerGrace = 2 * time.Second
)

// restartResult describes the traffic during all restarts of a scenario.
type restartResult struct {
	Restarts int     `json:"restarts"`
	Frame    float64 `json:"frame_delay_seconds"`  // the longest round trip of a ping
	Lookup   float64 `json:"lookup_delay_seconds"` // the longest time until a lookup was answered
	Flaws    int     `json:"flaws"`                // pings that were lost or duplicated, and lookups that failed
}

// restartScenarios returns the scenarios in which a daemon is stopped and started at once, with its sockets
// handed over. Its workloads are arranged as in the measurement dense.
func restartScenarios() (list []scenario) {
	for _, s := range []struct {
		name      string
		workloads int
		clear     bool
	}{{"restart", groupSize, false}, {"restart-kernel", groupSize, true}, {"restart-500", 500, false}, {"restart-500-kernel", 500, true}} {
		r := &restartSite{count: s.workloads}
		list = append(list, scenario{name: s.name, clear: s.clear, alone: true, target: restartTarget, setUp: r.setUp, fault: r.measure})
	}
	return list
}

// restartSite is a denseSite whose first host restarts its daemon.
type restartSite struct {
	denseSite
	count   int
	traffic *steady.Traffic
}

func (r *restartSite) setUp(c *site) {
	r.denseOptions, r.handsOver = denseOptions{layout: layoutMany, password: !c.clear}, true
	c.add(func() (err error) {
		r.close(&err)
		return err
	})
	c.try(func() error { return r.build(c.ctx, r.count) })
	for n := range r.count {
		c.try(func() error { return r.attach(c.ctx, n) })
	}
	c.try(func() error { return r.startTraffic(c.ctx) })
	c.sleep(restartPause)
	r.take(c) // it describes the set-up
	c.try(func() (err error) {
		c.overlay, err = r.awaitOverlay(c.ctx)
		return err
	})
}

// startTraffic makes the first workload ping the container on the other host, and look up a local name, a remote
// name and a service.
func (r *restartSite) startTraffic(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, failoverLimit)
	defer cancel()
	client, from := r.clients[0], r.workloads[0]
	own, err := client.ExposeNetwork(ctx, r.network(0))
	if err != nil {
		return err
	}
	r.traffic = steady.New(1)
	r.add(func() error {
		r.traffic.Close()
		return nil
	})
	server := netip.AddrPortFrom(own[0].Addr(), 53)
	for _, name := range []string{r.workloads[groupSize-1].Name(), "far", r.service(0)} {
		name += ".weave.local."
		var addr netip.Addr
		err := poll(ctx, func() (bool, error) {
			addr, err = resolveAt(ctx, from, server, name)
			return err == nil, err
		})
		if err != nil {
			return fmt.Errorf("look up %s: %w", name, err)
		}
		r.traffic.Lookup(from, server, name, addr)
	}
	return r.traffic.Ping("far", from, r.addrs[1], nil)
}

// measure restarts the daemon every few seconds, for as long as the traffic is to be watched.
func (r *restartSite) measure(c *site) {
	result := new(restartResult)
	for began := time.Now(); c.err == nil && (result.Restarts == 0 || time.Since(began) < c.watch); result.Restarts++ {
		c.children = append(c.children, r.measured)
		c.try(r.measured.stop)
		c.try(func() (err error) {
			r.measured, err = r.launch(c.ctx, 0)
			return err
		})
		c.sleep(restartPause)
	}
	if c.err == nil {
		c.children = append(c.children, r.measured)
	}
	report := r.take(c)
	for _, flow := range report {
		result.Flaws += flow.Lost + flow.Duplicates + flow.Failed
	}
	frame, lookup := report.Longest(steady.Ping), report.Longest(steady.Lookup)
	result.Frame, result.Lookup = frame.Seconds(), lookup.Seconds()
	c.restart, c.result = result, max(frame, lookup)
}

func (r *restartSite) take(c *site) (report steady.Report) {
	c.try(func() (err error) {
		ctx, cancel := context.WithTimeout(c.ctx, failoverLimit)
		defer cancel()
		report, err = r.traffic.Take(ctx, answerGrace)
		return err
	})
	return report
}

// resolveAt returns an IPv4 address of a name, as a workload gets it from a server.
func resolveAt(ctx context.Context, from *lab.Namespace, server netip.AddrPort, name string) (netip.Addr, error) {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return from.DialContext(ctx, network, server.String())
	}}
	addrs, err := resolver.LookupNetIP(ctx, "ip4", name)
	if err != nil {
		return netip.Addr{}, err
	}
	return addrs[0].Unmap(), nil
}
