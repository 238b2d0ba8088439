package dataplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
)

// ErrNoOverlay is wrapped by the error of [Attach] if the carriers and [Config.Only] leave no overlay that can
// carry frames on this host.
var ErrNoOverlay = errors.New("no overlay is available on this host")

// Config configures a data plane. Router and Carriers are required, and so is either Host or Relay.
type Config struct {
	// Router is the peer whose frames the data plane carries. It must not be running yet.
	Router *mesh.Router
	// Host has the local workloads.
	Host Host
	// Relay must be set for a peer without a Host, which only passes frames between other peers.
	Relay bool
	// Carriers lists the ways to reach other hosts, in order of preference. Two peers use the first that works
	// between them. As a last resort, frames travel in the TCP connection of the mesh, as the overlay "tcp".
	Carriers []Carrier
	// Only, if not empty, restricts the overlays that are offered to other peers, by name. It does not change
	// their order.
	Only []string
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

func (c *Config) check() error {
	switch {
	case c.Router == nil:
		return errors.New("Config.Router is required")
	case c.Host == nil && !c.Relay:
		return errors.New("missing Config.Host; for a peer that only relays frames, set Config.Relay")
	case c.Host != nil && c.Relay:
		return errors.New("Config.Host and Config.Relay are both set")
	case len(c.Carriers) == 0:
		return errors.New("missing Config.Carriers; dataplane.Sleeve{} works on every host")
	case slices.Contains(c.Carriers, nil):
		return errors.New("Config.Carriers contains nil")
	}

	local := c.Router.Local()
	for _, carrier := range c.Carriers {
		if !carrier.Encrypts() && !local.Open && len(local.Trusted) == 0 {
			return fmt.Errorf("carrier %T does not encrypt, although the mesh has a password; "+
				"remove it, or list the networks that it may serve in mesh.Config.TrustedSubnets", carrier)
		}
	}
	return nil
}

// A Plane is the data plane of one router. It is safe for concurrent use.
type Plane struct {
	router  *mesh.Router
	host    *hostRunner
	engines []Engine
	sw      *vswitch.Switch
	groups  *groups
	drain   drainState
}

// Attach opens the carriers, connects them to the host through a switch, and gives the result to the router.
// [mesh.Router.Run] then runs the host, the carriers and the switch, and closes their sockets and the host's port
// before it returns. Do not run any of them yourself.
//
// If Attach fails, it closes the carriers that it has opened. If your program fails later, but before it runs the
// router, call Router.Run with a context that is done already. That closes them and starts nothing.
func Attach(c Config) (*Plane, error) {
	if err := c.check(); err != nil {
		return nil, fmt.Errorf("dataplane: %w", err)
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))

	p := &Plane{router: c.Router, host: newHostRunner(c.Host), groups: newGroups()}
	if err := p.groups.join(c.Router); err != nil {
		return nil, fmt.Errorf("dataplane: %w", err)
	}
	if err := p.build(c); err != nil {
		p.release()
		return nil, fmt.Errorf("dataplane: %w", errors.Join(err, p.groups.state.Close()))
	}
	return p, nil
}

func (p *Plane) build(c Config) (err error) {
	local := c.Router.Local()
	setup := Setup{Peer: local, Host: c.Host, Forwarder: vswitch.NewForwarder(local.Name), Log: c.Log}
	for _, carrier := range c.Carriers {
		engine, err := carrier.Open(setup)
		if err != nil {
			return err
		}
		p.engines = append(p.engines, engine)
	}

	config := vswitch.SwitchConfig{Self: local.Name, Forwarder: setup.Forwarder, Announce: p.groups.announce, Log: c.Log}
	if config.Overlays, err = p.offer(c); err != nil {
		return err
	}
	if c.Host != nil {
		if err := connect(c.Host, local, &config); err != nil {
			return err
		}
	}
	if p.sw, err = vswitch.NewSwitch(config); err != nil {
		return err
	}

	return c.Router.SetDataPlane((*runner)(p))
}

// connect adds a host to the configuration of a switch.
func connect(host Host, local overlay.Local, c *vswitch.SwitchConfig) error {
	c.Port = host.Port()
	if c.Port == nil {
		return errors.New("the host has no port; for a peer that only relays frames, set Config.Relay instead of Config.Host")
	}
	return host.Configure(local, c)
}

// offer returns the overlays of the switch.
func (p *Plane) offer(c Config) ([]overlay.Overlay, error) {
	var all []overlay.Overlay
	for _, engine := range p.engines {
		all = append(all, engine.Overlays()...)
	}
	if err := checkSuccessors(all); err != nil {
		return nil, err
	}
	all = append(all, tcp.New())

	for _, name := range c.Only {
		if !has(all, name) {
			c.Log.Warn("overlay is unknown or not available on this host", "overlay", name)
		}
	}
	offered := slices.DeleteFunc(all, func(o overlay.Overlay) bool { return len(c.Only) > 0 && !slices.Contains(c.Only, o.Name()) })

	if len(offered) == 0 || offered[0].Name() == tcp.Name { // tcp only stands in for other overlays
		return nil, fmt.Errorf("%w; add dataplane.Sleeve{} to Config.Carriers, or its overlays to Config.Only", ErrNoOverlay)
	}
	return offered, nil
}

// checkSuccessors returns an error if a list has one of Weave Net's protocols without its successor. Such links
// work, but fail over slowly and find no direct path through NAT.
func checkSuccessors(list []overlay.Overlay) error {
	for _, old := range []string{sleeve.Name, "fastdp"} {
		if has(list, old) && !has(list, old+"2") {
			return fmt.Errorf("overlay %s lacks its newer protocol %s2; "+
				"pass on the whole result of its Overlays method, and choose among them with Config.Only", old, old)
		}
	}
	return nil
}

func has(list []overlay.Overlay, name string) bool {
	return slices.ContainsFunc(list, func(o overlay.Overlay) bool { return o.Name() == name })
}

// release closes engines that are never going to run.
func (p *Plane) release() {
	done, cancel := context.WithCancel(context.Background())
	cancel()

	for _, engine := range p.engines {
		_ = engine.Run(done) // the caller has the cause
	}
}

// Switch returns the switch, for its status and its [vswitch.Forwarder].
func (p *Plane) Switch() *vswitch.Switch { return p.sw }

// Engines returns the engine of each carrier, in the order of [Config.Carriers]. A carrier's documentation names
// the type of its engine.
func (p *Plane) Engines() []Engine { return slices.Clone(p.engines) }
