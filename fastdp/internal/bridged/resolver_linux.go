package bridged

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/mesh/overlay"
)

// targetsName identifies the map to the next run. A map with another layout needs another name.
const targetsName = "ow_arp_targets"

// A resolver keeps ARP and neighbour discovery working while the daemon at either end of a tunnel is down.
//
// The bridge floods a request to the senders too. There, a tc program looks up the target and overwrites
// the request's destination with the target's MAC address, as [vswitch.Forwarder.Resolve] does. Both kernels
// then forward the request like any unicast frame. While the switch can deliver the request, the program
// discards its copy.
type resolver struct {
	program *ebpf.Program
	targets *ebpf.Map // from a 16-byte IP address to a targetValue
	// running is a program array whose only program discards the frame. The kernel empties such an array
	// when its last file descriptor is closed, so the tc program notices even a crash at once.
	running *ebpf.Map
	written map[netip.Addr]targetValue
}

// targetValue is a value of the map of targets.
type targetValue struct {
	MAC    overlay.MAC
	Held   bool
	_      byte
	Sender uint32 // device index
}

func newResolver() (_ *resolver, err error) {
	r := &resolver{written: map[netip.Addr]targetValue{}}
	defer func() {
		if err != nil {
			r.close()
		}
	}()
	r.targets, err = ebpf.NewMap(&ebpf.MapSpec{
		Name: targetsName, Type: ebpf.Hash, KeySize: 16, ValueSize: uint32(binary.Size(targetValue{})),
		MaxEntries: maxTargets, Flags: unix.BPF_F_NO_PREALLOC,
	})
	if err != nil {
		return nil, err
	}
	if r.running, err = ebpf.NewMap(&ebpf.MapSpec{Name: "ow_running", Type: ebpf.ProgramArray, KeySize: 4, ValueSize: 4, MaxEntries: 1}); err != nil {
		return nil, err
	}
	if r.program, err = loadProgram("ow_resolve", clearMark, directRequests(r.targets, r.running), pass, discard); err != nil {
		return nil, err
	}
	leaveToSwitch, err := loadProgram("ow_discard", discard)
	if err != nil {
		return nil, err
	}
	defer leaveToSwitch.Close()
	if err := r.running.Put(uint32(0), leaveToSwitch); err != nil {
		return nil, err
	}
	return r, nil
}

// close hands all requests over to the program, which the senders' filters keep loaded.
func (r *resolver) close() {
	_, _, _ = r.program.Close(), r.targets.Close(), r.running.Close()
}

// write makes the map match the targets whose MAC addresses are offloaded.
func (r *resolver) write(targets map[netip.Addr]target, s Snapshot) error {
	for addr := range r.written {
		if _, wanted := targets[addr]; wanted {
			continue
		}
		if err := r.targets.Delete(addr.As16()); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("remove ARP target %s: %w", addr, err)
		}
		delete(r.written, addr)
	}
	for addr, t := range targets {
		value := targetValue{MAC: t.mac, Held: t.held, Sender: uint32(s.Senders[s.Remote[t.mac].Local])}
		if r.written[addr] == value {
			continue
		}
		if err := r.targets.Put(addr.As16(), value); err != nil {
			return fmt.Errorf("add ARP target %s: %w", addr, err)
		}
		r.written[addr] = value
	}
	return nil
}

// previousTargets reads the map that a previous run has left in the senders' filters. After an error the
// result is incomplete, and the missing addresses are learned again from their next ARP packets.
func (k *linux) previousTargets() map[netip.Addr]overlay.MAC {
	k.mu.Lock()
	defer k.mu.Unlock()
	found := map[netip.Addr]overlay.MAC{}
	for _, d := range k.devices {
		filters, _ := tchook.Filters(k.rtnl.Conn, tchook.Egress(d.index))
		for _, f := range filters {
			for _, id := range mapsOf(f.Program) {
				readTargets(id, found)
			}
		}
	}
	return found
}

// mapsOf returns the maps that a program uses, or nil after an error.
func mapsOf(id ebpf.ProgramID) []ebpf.MapID {
	program, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return nil
	}
	defer program.Close()
	info, err := program.Info()
	if err != nil {
		return nil
	}
	ids, _ := info.MapIDs()
	return ids
}

// readTargets adds the entries of a map to found, provided that it is a map of targets.
func readTargets(id ebpf.MapID, found map[netip.Addr]overlay.MAC) {
	m, err := ebpf.NewMapFromID(id)
	if err != nil {
		return
	}
	defer m.Close()
	if info, err := m.Info(); err != nil || info.Name != targetsName {
		return
	}
	var key [16]byte
	var value targetValue
	for entries := m.Iterate(); entries.Next(&key, &value); {
		found[netip.AddrFrom16(key).Unmap()] = value.MAC
	}
}
