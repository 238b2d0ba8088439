package shortcut

import (
	"errors"
	"fmt"
	"maps"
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

// update is the pass that follows a notification or a call of Update.
func (e *engine) update() {
	if e.inUse() && e.applyChanges() {
		e.checkWith(func(state fastdp.BridgeState) error {
			if err := e.follow(state); err != nil {
				return err
			}
			return e.attach(state)
		})
	}
}

// follow reads the devices, FDB entries and routes that are new or have changed, and updates the maps.
func (e *engine) follow(state fastdp.BridgeState) (err error) {
	bridge := e.known.bridge
	if bridge.name != state.Bridge {
		if bridge, err = e.readDevice(0, state.Bridge); err != nil {
			return fmt.Errorf("read bridge %s: %w", state.Bridge, err)
		}
		if bridge.index != e.devices.bridge.index {
			clear(e.known.fdb)
		}
	}
	fdb, err := e.readFDB(bridge.index, e.known.fdb)
	if err != nil {
		return err
	}
	wanted := map[int]bool{}
	for _, index := range slices.Concat(state.Receivers, e.captures, slices.Collect(maps.Values(fdb))) {
		wanted[index] = true
	}
	for _, r := range state.Remote {
		wanted[r.Device] = true
	}
	ports, err := e.readPorts(wanted, e.known.ports)
	if err != nil {
		return err
	}
	e.known = known{bridge, maps.Clone(ports), maps.Clone(fdb)}
	e.mu.Lock()
	e.devices, e.fdb = devices{bridge, ports}, fdb
	e.mu.Unlock()
	e.findRoutes(state)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.syncTables()
	return e.tableErr
}

// attach puts the programs on the tunnel devices, the uplinks and the chosen containers' ports, and
// removes them from other devices.
func (e *engine) attach(state fastdp.BridgeState) error {
	wanted := map[hook]*ebpf.Program{}
	for _, index := range state.Receivers {
		if e.devices.receives(index) {
			wanted[ingress(index)] = e.programs.Receive
		}
	}
	for _, r := range e.routes {
		if r.receives() {
			wanted[ingress(r.uplink)] = e.programs.Decapsulate
		}
	}
	for _, r := range state.Remote {
		if e.devices.usable(r.Device) {
			wanted[egress(r.Device)] = e.programs.Observe
		}
	}
	maps.DeleteFunc(e.senders, func(index int, _ bool) bool { return !e.devices.isContainer(index) })
	for index := range e.senders {
		wanted[ingress(index)] = e.programs.Send
	}
	for h, l := range e.attached {
		if wanted[h] == nil {
			_ = l.Close() // the device may be gone
			delete(e.attached, h)
		}
	}
	for h, p := range wanted {
		if e.attached[h] != nil {
			continue
		}
		l, err := link.AttachTCX(link.TCXOptions{Interface: h.index, Program: p, Attach: h.kind})
		if errors.Is(err, unix.ENODEV) {
			continue // a notification follows
		} else if err != nil {
			return fmt.Errorf("attach program: %w", err)
		}
		e.attached[h] = l
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ports = len(e.senders)
	return nil
}

// syncTables writes the differences between the wanted and the current entries to the kernel.
func (e *engine) syncTables() {
	locals := map[overlay.MAC]program.Container{}
	for mac, port := range e.fdb {
		if _, moved := e.state.Remote[mac]; !moved && e.devices.isContainer(port) {
			locals[mac] = program.Container{Port: port, NetworkBits: e.networks.bitsOf(netmac.Addr(mac[:]))}
		}
	}
	remotes := map[overlay.MAC]program.Tunnel{}
	e.links = map[peer.Name]route{}
	for mac, r := range e.state.Remote {
		if !e.devices.usable(r.Device) {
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
