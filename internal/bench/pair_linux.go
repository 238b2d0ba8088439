package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/lab"
)

const (
	underlayMTU   = 1500
	setupTimeout  = 3 * time.Minute            // a guest kernel on a busy machine needs more than 30 s
	benchPassword = "k8Tz0qLw5RbN3vXe7HcJ1mYd" // the daemon refuses a guessable password
	pollInterval  = 50 * time.Millisecond
)

// errLeftOut is wrapped by errors of the set-up that are not faults: what the mode needs is not here.
var errLeftOut = errors.New("left out")

// pair is two hosts with a container each, joined by one mode:
//
//	container 1          container 2
//	     |                    |
//	host 1 ---- 1500 ---- host 2
//
// Each mode has a pair of its own, all at once.
type pair struct {
	group      // releases all of the following
	mode       mode
	lab        *lab.Lab
	dir        string // for sockets
	options    *options
	hosts      [2]*lab.Host
	underlay   [2]netip.Addr
	devices    [2]string // of the underlay
	containers [2]*lab.Namespace
	addrs      [2]netip.Addr  // of the containers
	virtual    netip.Addr     // if valid, the first container dials the second at this address
	mtu        int            // of the containers
	daemons    []*child       // none if the kernel does it all
	clients    [2]*api.Client // of the daemons, if they are weaver
	lastPing   uint16         // the first sequence number of the last echoSocket
	stacks     [2]stackConfig // of the loads in the containers
}

// openLab returns an empty lab and a temporary directory, which last until the group is closed.
func (g *group) openLab() (l *lab.Lab, dir string, err error) {
	if dir, err = os.MkdirTemp("", "overweave-bench-"); err != nil {
		return nil, "", err
	}
	g.add(func() error { return os.RemoveAll(dir) })

	if l, err = lab.New(); err != nil {
		return nil, "", err
	}
	g.add(l.Close)
	return l, dir, nil
}

// open creates the hosts and their link. The caller must close the pair, even after an error.
func (p *pair) open() (err error) {
	if p.lab, p.dir, err = p.openLab(); err != nil {
		return err
	}

	subnet := netip.MustParsePrefix("10.99.0.0/24")
	if p.mode.ipv6 {
		subnet = netip.MustParsePrefix("fd99::/64")
	}
	p.underlay[0] = subnet.Addr().Next()
	p.underlay[1] = p.underlay[0].Next()

	for i := range p.hosts {
		if p.hosts[i], err = p.lab.Host(fmt.Sprintf("host%d", i+1)); err != nil {
			return err
		}
	}
	link, err := p.lab.Link(p.hosts[0], p.hosts[1], lab.LinkConfig{
		MTU: cmp.Or(p.mode.underlayMTU, underlayMTU),
		A:   netip.PrefixFrom(p.underlay[0], subnet.Bits()),
		B:   netip.PrefixFrom(p.underlay[1], subnet.Bits()),
	})
	if err != nil {
		return err
	}
	p.devices = [2]string{link.Device(p.hosts[0]), link.Device(p.hosts[1])}
	return nil
}

// connect opens the pair and joins the containers as its mode says.
func (p *pair) connect(ctx context.Context) error {
	if err := p.open(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, setupTimeout, fmt.Errorf("not set up within %s", setupTimeout))
	defer cancel()
	if err := p.mode.setup(ctx, p); err != nil {
		return err
	}
	return p.reach(ctx)
}

// reach waits until the containers hear each other.
func (p *pair) reach(ctx context.Context) error {
	return poll(ctx, func() (bool, error) {
		_, err := p.ping(ctx, 1)
		return err == nil, err
	})
}

// poll calls try until it is done, and returns its error. An earlier error of try is the reason for
// waiting, which poll reports if ctx ends.
func poll(ctx context.Context, try func() (done bool, err error)) error {
	for {
		done, err := try()
		if done {
			return err
		}
		if backoff.Sleep(ctx, pollInterval) != nil {
			return errors.Join(context.Cause(ctx), err)
		}
	}
}

// profileFile is where the daemon of a host writes its CPU profile; empty: nowhere.
func (p *pair) profileFile(host int) string {
	return p.options.profileFile(fmt.Sprintf("%s-host%d", p.mode.name, host+1))
}

// weaver starts the reference daemon on a host and waits until it is ready. It runs until the pair is closed.
func (p *pair) weaver(ctx context.Context, host int, c weaverConfig) error {
	c.program = p.mode.program
	c.profile = p.profileFile(host)
	d, err := p.startWeaver(ctx, p.hosts[host].Namespace, c)
	if err != nil {
		return err
	}

	p.daemons = append(p.daemons, d)
	return nil
}

// daemon starts a daemon on a host and waits until it is ready, or ctx ends. It runs until the pair is closed.
func (p *pair) daemon(ctx context.Context, host int, kind string, config any) error {
	d, err := p.start(context.WithoutCancel(ctx), p.hosts[host].Namespace, kind, config, p.profileFile(host))
	if err != nil {
		return err
	}
	p.daemons = append(p.daemons, d)
	stop := context.AfterFunc(ctx, func() { _ = d.Kill() })
	defer stop()
	return d.next(&struct{}{})
}

// traffic returns the counters of the first host's underlay device.
func (p *pair) traffic() (counters *netlink.LinkStatistics, err error) {
	err = p.hosts[0].Do(func() error {
		device, err := netlink.LinkByName(p.devices[0])
		if err == nil {
			counters = device.Attrs().Statistics
		}
		return err
	})
	return counters, err
}
