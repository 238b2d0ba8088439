package hostnet

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/portguard"
	"github.com/overweave/overweave/internal/host/wiring"
)

// guard keeps the rules of [Config.RAGuard] and [Config.SpoofGuard] in the kernel. The zero value is
// off. It is safe for concurrent use.
type guard struct {
	// constant after open
	kernel  *portguard.Guard // nil if off
	spoof   bool
	warning string // why the RA guard is off although it was requested

	mu    sync.Mutex
	ports map[string]portguard.Port
	stale bool // the kernel has missed a change
}

// open replaces the rules of a previous run. ports are the names of the adopted ports.
func (g *guard) open(c Config, mode wiring.Mode, ports []string) error {
	kernel := portguard.New(portguard.Config{Table: portguard.TableFor(c.Bridge), RA: c.RAGuard, Spoof: c.SpoofGuard})
	if !c.RAGuard && !c.SpoofGuard {
		if err := kernel.Remove(); err != nil {
			c.Log.Warn("cannot remove the port guards of a previous run", "err", err)
		}
		return nil
	}
	err := fmt.Errorf("mode %s bypasses netfilter: %w", ModeFastdp, errors.ErrUnsupported)
	if mode != wiring.ModeDirect {
		g.kernel, g.spoof = kernel, c.SpoofGuard
		g.adopt(ports, c.Attached, c.Log)
		err = g.reset()
	}
	switch {
	case err == nil:
		return nil
	case c.SpoofGuard:
		return fmt.Errorf("spoof guard: %w", err)
	case !errors.Is(err, errors.ErrUnsupported):
		return fmt.Errorf("router advertisement guard: %w", err)
	}
	// This guard may be on by default, so it must not keep the host from starting.
	g.kernel, g.warning = nil, fmt.Sprint("containers can send router advertisements: ", err)
	c.Log.Warn("router advertisements are not filtered", "err", err)
	return nil
}

// adopt decides about the ports of a previous run. It prefers the MAC addresses in the kernel's rules
// to the interfaces' current addresses, which the containers can change.
func (g *guard) adopt(ports []string, attached []Attachment, log *slog.Logger) {
	previous, _ := g.kernel.Read() // there may be no rules
	g.ports = map[string]portguard.Port{}
	for _, name := range ports {
		g.ports[name] = portguard.Port{Name: name}
		if p, ok := previous[name]; ok && g.spoof {
			g.ports[name] = p
		}
	}
	for _, a := range attached {
		switch p, known := g.ports[a.Port]; {
		case a.Router:
			delete(g.ports, a.Port)
		case known && g.spoof && len(a.Addresses) > 0:
			if p.MAC == nil {
				p.MAC, _ = device.PeerMAC(a.Port) // the container may have exited
			}
			g.ports[a.Port] = g.describe(a, p.MAC)
		}
	}
	for name, p := range g.ports {
		if !g.spoof || p.MAC != nil {
			continue
		}
		if exists, _ := device.Exists(name); exists {
			log.Warn("spoof guard skips a container with unknown addresses until it is attached again", "port", name)
		}
	}
}

func (g *guard) describe(a Attachment, mac net.HardwareAddr) portguard.Port {
	p := portguard.Port{Name: a.Port}
	if g.spoof {
		p.MAC = mac
		for _, prefix := range a.Addresses {
			p.Addrs = append(p.Addrs, prefix.Addr())
		}
	}
	return p
}

// admit guards a port before its veth pair is created, so that no frame slips through. The spoof guard
// needs the MAC address for that, so admit may set to.MAC. undo restores the port's previous rules.
func (g *guard) admit(a Attachment, to *device.Attachment) (undo func(), err error) {
	if g.kernel == nil {
		return func() {}, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	var before, next *portguard.Port
	if p, ok := g.ports[a.Port]; ok {
		before = &p
	}
	if !a.Router {
		if g.spoof {
			to.MAC = chooseMAC(a, g.ports[a.Port].MAC)
		}
		next = new(g.describe(a, to.MAC))
	}
	if err := g.set(a.Port, next); err != nil {
		_ = g.set(a.Port, before) // repair retries
		return nil, fmt.Errorf("guard port %s: %w", a.Port, err)
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		_ = g.set(a.Port, before) // repair retries
	}, nil
}

// chooseMAC returns the MAC address that a container may use. pinned is its address so far, or nil.
func chooseMAC(a Attachment, pinned net.HardwareAddr) net.HardwareAddr {
	switch current, err := device.PeerMAC(a.Port); {
	case err == nil && pinned != nil:
		return pinned
	case err == nil:
		return current
	case a.MAC != nil:
		return a.MAC
	}
	return randomMAC()
}

func randomMAC() net.HardwareAddr {
	mac := make(net.HardwareAddr, 6)
	_, _ = rand.Read(mac)
	mac[0] = mac[0]&^1 | 2 // unicast, locally administered
	return mac
}

// release stops guarding a port whose veth pair is gone.
func (g *guard) release(port string) {
	if g.kernel != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		_ = g.set(port, nil) // repair retries
	}
}

// set changes the rules for a port, or removes them if p is nil. The caller must hold mu.
func (g *guard) set(name string, p *portguard.Port) error {
	var err error
	if old, known := g.ports[name]; p == nil {
		delete(g.ports, name)
		err = g.kernel.Delete(name)
	} else if !known || !old.Equal(*p) {
		g.ports[name] = *p
		err = g.kernel.Set(*p)
	}
	if err != nil || g.stale { // another program may have removed the table
		return g.reset()
	}
	return nil
}

func (g *guard) reset() error {
	err := g.kernel.Reset(slices.Collect(maps.Values(g.ports)))
	g.stale = err != nil
	return err
}

// repair restores the rules if another program has removed them.
func (g *guard) repair(context.Context) (device.Changes, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.stale && g.kernel.Check() == nil {
		return nil, nil
	}
	if err := g.reset(); err != nil {
		return nil, err
	}
	return device.Changes{"rules restored"}, nil
}
