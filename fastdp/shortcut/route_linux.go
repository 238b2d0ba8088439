package shortcut

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
)

// routeLifetime is how long routes are cached. The kernel sends no notification when an ICMP message
// changes a route's gateway or MTU.
const routeLifetime = 10 * time.Second

var (
	errEncrypted  = errors.New("this host encrypts its tunnels")
	errConfigured = errors.New("the shortcut is configured to use the IP stack")
	errOldKernel  = errors.New("this kernel cannot decapsulate GSO packets in eBPF (BPF_F_ADJ_ROOM_DECAP_L4_UDP)")
)

// path is the outer addresses of a tunnel, and the VXLAN device for them.
type path struct {
	local  netip.Addr
	remote netip.AddrPort
	device int
}

func pathOf(r fastdp.RemoteMAC) path { return path{r.Local, r.Remote, r.Device} }

// route says how the programs handle a path. The zero value leaves the path to the VXLAN devices.
type route struct {
	uplink  int
	nextHop netip.Addr
	// sendErr and receiveErr say why the packets of a direction must pass the host's IP stack.
	sendErr, receiveErr error
}

func viaStack(reason error) route { return route{sendErr: reason, receiveErr: reason} }

func (r route) sends() bool    { return r.uplink != 0 && r.sendErr == nil }
func (r route) receives() bool { return r.uplink != 0 && r.receiveErr == nil }

// describe returns the name of the kernel path, and why the path is not "ebpf-direct".
func (r route) describe() (name, reason string) {
	switch {
	case r.sends() && r.receives():
		return "ebpf-direct", ""
	case r.sends():
		return "ebpf-encap", r.receiveErr.Error()
	case r.receives():
		return "ebpf-decap", r.sendErr.Error()
	case r.sendErr != nil:
		return "ebpf", r.sendErr.Error()
	}
	return "ebpf", ""
}

// findRoutes decides how to handle new paths, or all paths after a change of the host.
func (e *engine) findRoutes(state fastdp.BridgeState) {
	began := time.Now()
	if e.take(&e.stale.routes) || began.Sub(e.routesRead) > routeLifetime {
		e.lookedUp, e.routesRead = nil, began
	}
	if e.lookedUp == nil {
		e.routeDevices = map[int]bool{}
	}
	host := e.newStack(e.routeDevices)
	defer host.close()
	lookedUp, routes := map[path]route{}, map[path]route{}
	// Legacy filters and tcx programs send no notifications, so they are checked in every pass.
	legacy, receivers, programs := ruleset.CheckLegacy(), e.devices.checkReceivers(state), memoize(e.checkUplinkPrograms)
	for _, remote := range state.Remote {
		p := pathOf(remote)
		if _, done := routes[p]; done || !remote.Plain {
			continue
		}
		r, ok := e.lookedUp[p]
		if !ok {
			r = e.lookUp(host, p)
		}
		lookedUp[p] = r
		if r.uplink != 0 && !e.cfg.Encapsulate {
			r.sendErr = cmp.Or(r.sendErr, legacy)
			r.receiveErr = cmp.Or(r.receiveErr, legacy, programs(r.uplink))
		}
		r.receiveErr = cmp.Or(r.receiveErr, receivers)
		routes[p] = r
	}
	e.lookedUp, e.lookupTime = lookedUp, time.Since(began)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.routes = routes
}

// lookUp finds the route of a path, and decides for each direction whether it may bypass the IP stack.
func (e *engine) lookUp(host *stack, p path) route {
	sender := e.devices.ports[p.device]
	e.routeDevices[p.device] = true
	switch {
	case e.cfg.UseIPStack:
		return viaStack(errConfigured)
	case !p.local.Is4() || !p.remote.Addr().Is4():
		return viaStack(errors.New("the tunnel uses IPv6"))
	case !host.offloads(sender.name): // the datapath turns them off if the uplink fails the self-test
		return viaStack(fmt.Errorf("offloads are off on %s", sender.name))
	}
	uplink, nextHop, err := host.route(p, e.devices.bridge.mtu+program.Overhead)
	if err != nil {
		return viaStack(err)
	}
	r := route{uplink: uplink.Index, nextHop: nextHop}
	if e.cfg.Encapsulate { // the administrator has decided to bypass the stack
		if !e.cfg.Decapsulate {
			r.receiveErr = errConfigured
		}
		return r
	}
	if err := host.checkRouting(p, uplink); err != nil {
		return viaStack(err)
	}
	out := ruleset.Tunnel{Flow: ruleset.Flow{Source: p.local, Destination: p.remote}, Uplink: uplink.Name, UplinkIndex: uplink.Index}
	in := out
	in.Inbound, in.Source, in.Destination = true, p.remote.Addr(), netip.AddrPortFrom(p.local, p.remote.Port())
	r.sendErr = cmp.Or(e.firewall.check(out), host.checkIPsec(out), sender.egressErr)
	r.receiveErr = errOldKernel
	if e.decapsulatesGSO.Load() {
		r.receiveErr = cmp.Or(e.firewall.check(in), host.checkIPsec(in), host.checkArrival(in))
	}
	return r
}

func hasOffloads(device string) bool {
	on, _ := netdev.Devices{}.Offloads(device)
	return on
}

// route returns where the packets of a path go. It fails if packets of the given size need something
// that only the kernel's own output path does, such as fragmentation or a lightweight tunnel.
func (s *stack) route(p path, size int) (uplink *netlink.LinkAttrs, nextHop netip.Addr, err error) {
	nextHop = p.remote.Addr()
	r, err := s.getRoute(p.local, nextHop, netlink.RouteGetOptions{})
	if err != nil {
		return nil, nextHop, err
	}
	switch uplink = s.device(r.LinkIndex); {
	case uplink == nil || r.Type != unix.RTN_UNICAST || r.Encap != nil || r.Via != nil:
		err = fmt.Errorf("the route to %s is not a plain IPv4 route", nextHop)
	case uplink.EncapType != "ether":
		err = fmt.Errorf("%s is not an Ethernet device", uplink.Name)
	case uplink.MTU < size || r.MTU != 0 && r.MTU < size:
		err = fmt.Errorf("the MTU of the route to %s is below %d", nextHop, size)
	}
	if gateway, ok := netip.AddrFromSlice(r.Gw.To4()); ok {
		nextHop = gateway
	}
	return uplink, nextHop, err
}

// memoize returns a function that calls f once for each argument. It is not safe for concurrent use.
func memoize[K comparable, V any](f func(K) V) func(K) V {
	results := map[K]V{}
	return func(key K) V {
		result, ok := results[key]
		if !ok {
			result = f(key)
			results[key] = result
		}
		return result
	}
}
