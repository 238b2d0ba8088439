package shortcut

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/packet/netmac"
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
	guarded, err := readGuarded(state.Bridge, ports, e.known.guarded)
	if err != nil {
		return err
	}
	e.known = known{bridge, maps.Clone(ports), maps.Clone(fdb), guarded}
	e.mu.Lock()
	e.devices, e.fdb = devices{bridge, ports, guarded}, fdb
	e.mu.Unlock()
	e.findRoutes(state)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.syncTables()
	return e.tableErr
}

// A hookProgram is the shortcut's program on one hook.
type hookProgram struct {
	program *ebpf.Program
	guard   []bpf.RawInstruction // if not nil, the hook has a variant of program that runs these checks first
	link    link.Link            // nil until the program is attached
}

// attach puts the programs on the tunnel devices, the uplinks and the chosen containers' ports, and
// removes them from other devices.
func (e *engine) attach(state fastdp.BridgeState) error {
	wanted := map[tchook.Hook]hookProgram{}
	for _, index := range state.Receivers {
		if e.devices.receives(index) {
			wanted[tchook.Ingress(index)] = hookProgram{program: e.programs.Receive}
		}
	}
	for _, r := range e.routes {
		if r.receives() {
			wanted[tchook.Ingress(r.uplink)] = hookProgram{program: e.programs.Decapsulate}
		}
	}
	for _, r := range state.Remote {
		if e.devices.usable(r.Device) {
			wanted[tchook.Egress(r.Device)] = hookProgram{program: e.programs.Observe}
		}
	}
	maps.DeleteFunc(e.senders, func(index int, _ bool) bool { return !e.devices.maySend(index) })
	for index := range e.senders {
		wanted[tchook.Ingress(index)] = hookProgram{program: e.programs.Send, guard: e.devices.ports[index].guard}
	}
	for h, have := range e.attached {
		if wanted[h].program == nil {
			_ = have.link.Close() // the device may be gone
			delete(e.attached, h)
		}
	}
	for h, want := range wanted {
		err := e.attachTo(h, want)
		if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ENOLINK) { // otherwise a notification follows
			return fmt.Errorf("attach program: %w", err)
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ports = len(e.senders)
	return nil
}

// attachTo gives a hook its program, or replaces the program if the port's guard has changed.
func (e *engine) attachTo(h tchook.Hook, want hookProgram) (err error) {
	have := e.attached[h]
	if have.link != nil && slices.Equal(have.guard, want.guard) {
		return nil
	}
	loaded := want.program
	if want.guard != nil {
		loaded, err = e.programs.LoadGuardedSend(want.guard)
		if err != nil {
			return err
		}
		defer loaded.Close() // the link keeps the program loaded
	}
	if have.link != nil {
		want.link, err = have.link, have.link.Update(loaded)
	} else {
		want.link, err = tchook.Attach(h, loaded)
	}
	if err == nil {
		e.attached[h] = want
	}
	return err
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
	if len(locals) > 0 {
		e.totals.final = false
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
