// Package hostdns lets the host's own programs resolve container names. It registers the daemon's domain
// and DNS server with systemd-resolved, keeps them registered, and withdraws them when the daemon stops.
// It changes no file, and does not connect to the system bus unless it is enabled.
package hostdns

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Config configures the feature.
type Config struct {
	// Enabled registers the domain with systemd-resolved.
	Enabled bool
}

// AddFlags defines the feature's flag of the launch command, which sets c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	s.BoolVar(&c.Enabled, "host-dns", false, "let this host resolve container names, by registering the DNS domain with systemd-resolved; the host needs an overlay address (--expose)")
}

// Validate returns an error if the core's configuration rules out the feature.
func (c Config) Validate(daemon core.Config) error {
	if c.Enabled && daemon.NoDNS {
		return errors.New("--host-dns needs the DNS server, which --no-dns disables")
	}
	return nil
}

// Feature keeps the daemon's domain registered with systemd-resolved.
type Feature struct {
	cfg      Config
	services Daemon
	log      *slog.Logger
	domain   string // as systemd-resolved reports it: in lower case, and without the trailing dot
	loop     *loop

	// Only the goroutine of Run uses these fields.
	bus        *bus // nil until the first connection
	registered int  // the index of the interface that may have our settings, or 0
}

// New returns the feature.
func New(c Config) *Feature { return &Feature{cfg: c} }

// Name implements [core.Feature].
func (*Feature) Name() string { return "host DNS" }

// Init connects the feature to the daemon.
func (f *Feature) Init(s Daemon) error {
	if f.cfg.Enabled {
		f.services, f.log, f.domain, f.loop = s, s.Log(), routingDomain(s.Config().DNSDomain), newLoop(s.Log())
		s.Hook(node.Hooks{Problems: f.loop.problems})
	}
	return nil
}

// Run implements [core.Feature]. A failure never stops the daemon; it appears in the list of problems.
func (f *Feature) Run(ctx context.Context) error {
	if !f.cfg.Enabled {
		return nil
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		// A bridge that is created anew gets its addresses again, so this covers a new bridge too.
		if err := device.WatchSubnets(ctx, f.loop.wake); err != nil {
			f.log.Warn("address notifications unavailable, polling", "err", err, "interval", sweepInterval)
		}
	})
	f.loop.run(ctx, f.reconcile)
	f.stop(context.WithoutCancel(ctx))
	return nil
}

// reconcile brings systemd-resolved up to date. It returns the reason why the host cannot resolve
// container names, or nil if it can.
func (f *Feature) reconcile(ctx context.Context) *problem.Problem {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	r, err := f.findResolved(ctx)
	if err != nil {
		p := f.problem(problems.HostDNSNoResolved, err)
		if errors.Is(err, errOtherNamespace) {
			p.Remedy = "run the daemon in the network and PID namespaces of systemd-resolved, or launch it without --host-dns"
		}
		return p
	}
	switch err := f.register(ctx, r); {
	case errors.Is(err, errNoAddress):
		return f.problem(problems.HostDNSNoAddress, err)
	case errors.Is(err, errOnlyFallback):
		return f.problem(problems.HostDNSFallback, err)
	case err != nil:
		return f.problem(problems.HostDNSFailed, err)
	}
	return f.checkClients()
}

func (f *Feature) problem(kind problem.Kind, cause error) *problem.Problem {
	return new(kind.New(f.domain, "this host cannot resolve names in %s: %v", f.domain, cause))
}

// findResolved connects to the system bus if necessary, and returns the running systemd-resolved.
func (f *Feature) findResolved(ctx context.Context) (resolved, error) {
	if f.bus == nil || !f.bus.connected() {
		b, err := dialBus(ctx, f.loop.wake)
		if err != nil {
			return resolved{}, err
		}
		f.bus = b
	}
	return f.bus.findResolved(ctx)
}

var (
	errNoAddress    = errors.New("it has no address on the overlay")
	errOnlyFallback = errors.New("systemd-resolved has only its fallback servers, and would stop using them if the overlay's server were added")
)

// register gives the host's overlay interface the settings that it should have, and verifies them with a query.
func (f *Feature) register(ctx context.Context, r resolved) error {
	want, err := f.desired()
	if err != nil {
		return errors.Join(err, f.withdraw(ctx, r))
	}
	if f.registered != want.index {
		if err := f.withdraw(ctx, r); err != nil {
			return err
		}
	}
	f.registered = want.index // the settings may also be left over from a daemon that was killed
	// systemd-resolved ignores its fallback servers as soon as any interface has a server, even a server
	// for a single domain. Registering would then keep the host from resolving any other name.
	switch only, err := r.hasOnlyFallback(ctx, want.index); {
	case err != nil:
		return err
	case only:
		return errors.Join(errOnlyFallback, f.withdraw(ctx, r))
	}
	changed, err := r.ensure(ctx, want)
	if err != nil {
		return err
	}
	if changed {
		f.log.Info("domain registered with systemd-resolved", "domain", f.domain, "interface", want.name, "server", want.server)
	}
	return r.query(ctx, want, f.domain)
}

// desired returns the settings for the host's first interface on the overlay.
func (f *Feature) desired() (link, error) {
	s := f.services
	dev, addrs, err := f.firstInterface()
	if err != nil {
		return link{}, err
	}
	ranges := []netip.Prefix{s.Config().Range}
	if s.IPAM6() != nil {
		range6, _ := s.IPAM6().Prefixes()
		ranges = append(ranges, range6)
	}
	return link{
		index: dev.Index, name: dev.Name,
		server:  serverAddr(s.Config().DNSListen, addrs),
		domains: append([]string{f.domain}, reverseDomains(ranges...)...),
	}, nil
}

// firstInterface returns the bridge if it has an address, and otherwise the host's interface in a named
// network. systemd-resolved ignores the servers of an interface without an address.
//
// The addresses come from the kernel, because its notification arrives before the node updates its records.
func (f *Feature) firstInterface() (device.Link, []netip.Prefix, error) {
	names := []string{f.services.Config().Bridge}
	for _, own := range f.services.HostInterfaces() {
		names = append(names, own.Interface)
	}
	for _, name := range names {
		dev, err := device.Lookup(name)
		v4, err4 := device.Addresses(name)
		v6, err6 := device.Addresses6(name)
		switch err = cmp.Or(err, err4, err6); {
		case errors.Is(err, device.ErrNoDevice): // it is being created or removed
		case err != nil || len(v4)+len(v6) > 0:
			return dev, append(v4, v6...), err
		}
	}
	return device.Link{}, nil, errNoAddress
}

// withdraw removes our settings from the interface that has them, if there is such an interface.
func (f *Feature) withdraw(ctx context.Context, r resolved) error {
	if f.registered == 0 {
		return nil
	}
	if err := r.revert(ctx, f.registered); err != nil {
		return err
	}
	f.registered = 0
	return nil
}

// stop withdraws the settings, because the bridge may outlive the daemon, and closes the connection.
func (f *Feature) stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if f.registered != 0 {
		r, err := f.findResolved(ctx)
		if err == nil {
			err = f.withdraw(ctx, r)
		}
		if err != nil {
			f.log.Warn("domain not withdrawn from systemd-resolved", "domain", f.domain, "err", err)
		}
	}
	if f.bus != nil {
		f.bus.close()
	}
}
