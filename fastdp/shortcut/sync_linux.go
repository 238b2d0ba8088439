package shortcut

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/internal/link/netmac"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// maxPorts limits the containers' ports that get the program. Attaching and detaching wait for an RCU
// grace period each, which we measured as 14 ms, and the process cannot exit before all ports are detached.
const maxPorts = 64

// follow reads the devices, the bridge's FDB and the routes if they have changed, and then updates
// the maps and attaches the programs.
func (e *engine) follow(state fastdp.BridgeState) error {
	d := e.devices
	if e.take(&e.stale.devices) || d.name != state.Bridge {
		var err error
		if d, err = readDevices(state.Bridge, e.unchangedFilters()); err != nil {
			e.invalidate(stale{devices: true, filters: true})
			return fmt.Errorf("list the ports of %s: %w", state.Bridge, err)
		}
		e.lookedUp = nil // the decisions depend on the devices
	}
	d.ports = maps.Clone(d.all)
	maps.DeleteFunc(d.ports, func(index int, _ port) bool {
		return e.hooked(index, ebpf.AttachTCXIngress) || e.hooked(index, ebpf.AttachTCXEgress)
	})
	e.mu.Lock()
	e.stale.fdb = e.stale.fdb || d.index != e.devices.index
	e.devices = d
	e.mu.Unlock()
	if e.take(&e.stale.fdb) {
		if err := e.readFDB(); err != nil {
			e.invalidate(stale{fdb: true})
			return fmt.Errorf("list the FDB of %s: %w", state.Bridge, err)
		}
	}
	e.findRoutes(state)
	var networks []netip.Prefix
	if e.cfg.Networks != nil {
		networks = e.cfg.Networks()
	}
	e.mu.Lock()
	e.networks = networks
	e.syncTables()
	err := e.tableErr
	e.mu.Unlock()
	if err != nil {
		return err
	}
	return e.attach(state)
}

// unchangedFilters returns the entries of devices.filtered about which the kernel has sent no notification.
func (e *engine) unchangedFilters() map[int]bool {
	all := e.take(&e.stale.filters)
	e.mu.Lock()
	defer e.mu.Unlock()
	unchanged := maps.Clone(e.devices.filtered)
	maps.DeleteFunc(unchanged, func(index int, _ bool) bool { return all || e.refiltered[index] })
	clear(e.refiltered)
	return unchanged
}

// attach puts the programs on the tunnel devices, the uplinks and the containers' ports, and removes
// them from other devices.
func (e *engine) attach(state fastdp.BridgeState) error {
	wanted := map[int]*ebpf.Program{}
	for _, index := range state.Receivers {
		if e.devices.receives(index) {
			wanted[index] = e.programs.Receive
		}
	}
	for _, r := range e.routes {
		if r.receives() {
			wanted[r.uplink] = e.programs.Decapsulate
		}
	}
	ports := 0
	for _, index := range slices.Sorted(maps.Keys(e.devices.ports)) { // the oldest ports keep their program
		if e.devices.ports[index].container && ports < maxPorts {
			wanted[index] = e.programs.Send
			ports++
		}
	}
	for index, l := range e.attached {
		if wanted[index] == nil {
			_ = l.Close() // the device may be gone
			delete(e.attached, index)
		}
	}
	for index, p := range wanted {
		if e.attached[index] != nil {
			continue
		}
		l, err := link.AttachTCX(link.TCXOptions{Interface: index, Program: p, Attach: ebpf.AttachTCXIngress})
		if errors.Is(err, unix.ENODEV) {
			continue // a notification follows
		} else if err != nil {
			return fmt.Errorf("attach program: %w", err)
		}
		e.attached[index] = l
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ports = ports
	return nil
}

// syncTables writes the differences between the wanted and the current entries to the kernel.
func (e *engine) syncTables() {
	locals := map[overlay.MAC]program.Container{}
	for mac, port := range e.fdb {
		if _, moved := e.state.Remote[mac]; !moved && e.devices.ports[port].container {
			c := program.Container{Port: port}
			for _, subnet := range e.networks {
				if subnet.Contains(netmac.Addr(mac[:])) {
					c.NetworkBits = max(c.NetworkBits, subnet.Bits())
				}
			}
			locals[mac] = c
		}
	}
	remotes := map[overlay.MAC]program.Tunnel{}
	e.links = map[peer.Name]route{}
	for mac, r := range e.state.Remote {
		if _, ok := e.devices.ports[r.Device]; !ok {
			continue // a redirect to a device that is down or gone would drop the frame
		}
		t := program.Tunnel{Device: r.Device, Peer: r.Peer}
		via := e.routes[pathOf(r)]
		if !r.Plain {
			via = viaStack(errEncrypted)
		}
		e.links[r.Peer] = via
		if via.sends() || via.receives() {
			t.Encapsulate, t.Decapsulate = via.sends(), via.receives()
			t.Uplink, t.NextHop, t.Source, t.Destination, t.VNI = via.uplink, via.nextHop, r.Local, r.Remote, r.VNI
		}
		remotes[mac] = t
	}
	e.tableErr = errors.Join(
		apply(e.locals, locals, e.programs.SetLocal, e.programs.DeleteLocal),
		apply(e.remotes, remotes, e.programs.SetRemote, e.programs.DeleteRemote))
	if e.tableErr != nil {
		_ = e.programs.Disable()
	}
}

// apply makes a map in the kernel, of which current is a copy, equal to wanted. It fails only if a
// wrong entry remains. An entry that cannot be added is harmless, because its frames take the bridge.
func apply[V comparable](current, wanted map[overlay.MAC]V, set func(overlay.MAC, V) error, remove func(overlay.MAC) error) error {
	for mac, old := range current {
		if v, ok := wanted[mac]; !ok || v != old {
			if err := remove(mac); err != nil {
				return fmt.Errorf("remove %s from map: %w", mac, err)
			}
			delete(current, mac)
		}
	}
	for mac, v := range wanted {
		if _, ok := current[mac]; !ok && set(mac, v) == nil {
			current[mac] = v
		}
	}
	return nil
}
