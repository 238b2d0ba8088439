// Package program contains the eBPF programs of the shortcut, and the maps that control them.
//
// The programs are assembled at run time, so there is no compiler to install and no object file to
// keep up to date. A frame that a program does not recognize continues to the bridge unchanged.
package program

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// Overhead is the length of the outer IPv4, UDP and VXLAN headers and the inner Ethernet header.
	Overhead = outerLen + overlay.HeaderLen

	outerLen   = 20 + 8 + 8
	maxEntries = 1 << 16 // further MAC addresses take the bridge
)

// settings is the only value of the settings map.
type settings struct {
	Deadline uint64 // CLOCK_MONOTONIC in nanoseconds, after which all frames take the bridge
	Mark     uint32
	_        uint32
}

// local is the value for the MAC address of a container on this host.
type local struct {
	Sample uint64 // when the next frame takes the bridge
	Port   uint32
	Mask   [4]byte // of the subnet of its named network, or zero
}

// remote is the value for a MAC address behind a tunnel.
type remote struct {
	// Sample is when the next sent frame, and the next received frame, is left to the tunnel devices.
	Sample [2]uint64
	Peer   uint64
	Device uint32
	// Egress and Ingress are the uplink for each direction. 0 leaves the direction to the tunnel devices.
	Egress, Ingress uint32
	// Family and NextHop form a struct bpf_redir_neigh.
	Family  uint32
	NextHop [16]byte
	Outer   [outerLen]byte // without lengths, checksum and source port
	Inbound [outerLen]byte // the same for received packets
}

// A key of the counters map is the sum of a direction and a peer name, which has only 48 bits. Frames
// that pass a tunnel device are counted without a name.
const keySent, keyReceived = 1 << 48, 2 << 48

// Programs are the loaded programs and their maps.
type Programs struct {
	// These programs belong on ingress hooks: Send on a container's port, Receive on a tunnel device,
	// and Decapsulate on an uplink.
	Send, Receive, Decapsulate *ebpf.Program
	// Observe belongs on the egress hook of a tunnel device.
	Observe *ebpf.Program

	settings, subnets4, subnets6, locals, remotes, counters, usage *ebpf.Map
}

// Load loads the programs. They leave all frames to the bridge until Enable is called.
func Load() (_ *Programs, err error) {
	p := new(Programs)
	newMap := func(spec *ebpf.MapSpec) (m *ebpf.Map) {
		if err == nil {
			m, err = ebpf.NewMap(spec)
		}
		return m
	}
	newHash := func(name string, kind ebpf.MapType, key uint32, value any, entries uint32) *ebpf.Map {
		return newMap(&ebpf.MapSpec{
			Name: name, Type: kind, KeySize: key, ValueSize: uint32(binary.Size(value)), MaxEntries: entries, Flags: unix.BPF_F_NO_PREALLOC,
		})
	}
	p.settings = newMap(&ebpf.MapSpec{Name: "ow_settings", Type: ebpf.Array, KeySize: 4, ValueSize: uint32(binary.Size(settings{})), MaxEntries: 1})
	p.subnets4, p.subnets6 = newMap(subnetsSpec("ow_subnets4", 4)), newMap(subnetsSpec("ow_subnets6", 16))
	p.locals = newHash("ow_locals", ebpf.Hash, 6, local{}, MaxUsage)
	p.remotes = newHash("ow_remotes", ebpf.Hash, 6, remote{}, maxEntries)
	p.counters = newHash("ow_counters", ebpf.PerCPUHash, 8, overlay.Counter{}, maxEntries)
	p.usage = newHash("ow_usage", ebpf.PerCPUHash, 6, uint64(0), MaxUsage)
	load := func(name string, assemble func() code) (program *ebpf.Program) {
		if err == nil {
			program, err = loadProgram(name, assemble())
		}
		return program
	}
	p.Send, p.Receive, p.Decapsulate = load("ow_send", p.send), load("ow_receive", p.receive), load("ow_decapsulate", p.decapsulate)
	p.Observe = load("ow_observe", p.observe)
	if err == nil {
		err = p.addCounters(0)
	}
	if err != nil {
		p.Close()
	}
	if errors.Is(err, unix.EPERM) { // the library's message blames RLIMIT_MEMLOCK, which Linux 5.11 stopped using
		return nil, fmt.Errorf("%w; eBPF needs CAP_BPF and CAP_NET_ADMIN outside a user namespace", unix.EPERM)
	} else if err != nil {
		return nil, err
	}
	return p, nil
}

func loadProgram(name string, c code) (*ebpf.Program, error) {
	return ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: c})
}

// LoadGuardedSend loads a variant of Send for one port. It leaves a frame to the bridge unless the frame
// passes the checks of the port's tc filter. The caller must close the program.
func (p *Programs) LoadGuardedSend(checks []bpf.RawInstruction) (*ebpf.Program, error) {
	c, err := tchook.Inline(checks, p.send())
	if err != nil {
		return nil, err
	}
	return loadProgram("ow_send_guarded", c)
}

// Close releases the programs and maps.
func (p *Programs) Close() {
	for _, c := range []interface{ Close() error }{
		p.Send, p.Receive, p.Decapsulate, p.Observe, p.settings, p.subnets4, p.subnets6, p.locals, p.remotes, p.counters, p.usage,
	} {
		_ = c.Close() // closing a descriptor of these kinds does not fail, and nil is allowed
	}
}

func monotonic(after time.Duration) uint64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock always exists
	return uint64(now.Nano() + after.Nanoseconds())
}

// Enable lets the programs carry packets until the lease expires. Frames from tunnels must have the mark.
func (p *Programs) Enable(lease time.Duration, mark uint32) error {
	return p.settings.Put(uint32(0), &settings{Deadline: monotonic(lease), Mark: mark})
}

// Disable leaves all frames to the bridge.
func (p *Programs) Disable() error { return p.settings.Put(uint32(0), &settings{}) }

// Container describes where a local MAC address is.
type Container struct {
	Port        int // the index of the veth device
	NetworkBits int // the prefix length of its named network, or 0
}

// SetLocal records that a MAC address belongs to a container.
func (p *Programs) SetLocal(mac overlay.MAC, c Container) error {
	return p.locals.Put(mac[:], &local{Sample: monotonic(localSample), Port: uint32(c.Port), Mask: [4]byte(net.CIDRMask(c.NetworkBits, 32))})
}

// DeleteLocal reverses SetLocal.
func (p *Programs) DeleteLocal(mac overlay.MAC) error { return p.locals.Delete(mac[:]) }

// Tunnel describes how to reach a remote MAC address.
type Tunnel struct {
	// Device is the index of a VXLAN device that has an FDB entry for the address.
	Device int
	// Encapsulate and Decapsulate select the directions that bypass the VXLAN devices. If both are
	// false, the programs ignore the remaining fields.
	Encapsulate, Decapsulate bool

	Uplink          int // the index of the device for the outer packets
	Peer            peer.Name
	Source, NextHop netip.Addr
	Destination     netip.AddrPort
	VNI             uint32
}

// SetRemote records that a MAC address is behind a tunnel.
func (p *Programs) SetRemote(mac overlay.MAC, t Tunnel) error {
	r := &remote{Device: uint32(t.Device), Peer: uint64(t.Peer), Family: unix.AF_INET}
	if t.Encapsulate {
		r.Egress = uint32(t.Uplink)
	}
	if t.Decapsulate {
		r.Ingress = uint32(t.Uplink)
	}
	if t.Encapsulate || t.Decapsulate {
		if err := p.addCounters(t.Peer); err != nil {
			return err
		}
		vni, far, port := translate.VNI(t.VNI), t.Destination.Addr(), t.Destination.Port()
		r.Outer, r.Inbound = outerHeaders(t.Source, far, port, vni), outerHeaders(far, t.Source, port, vni.Reversed())
		copy(r.NextHop[:], t.NextHop.AsSlice())
	}
	return p.remotes.Put(mac[:], r)
}

func outerHeaders(from, to netip.Addr, port uint16, vni translate.VNI) (h [outerLen]byte) {
	const dontFragment, ttl, validVNI = 0x40, 64, 0x08
	h[0], h[6], h[8], h[9], h[28] = 0x45, dontFragment, ttl, unix.IPPROTO_UDP, validVNI
	copy(h[12:], from.AsSlice())
	copy(h[16:], to.AsSlice())
	binary.BigEndian.PutUint16(h[22:], port)
	binary.BigEndian.PutUint32(h[32:], uint32(vni)<<8)
	return h
}

// DeleteRemote reverses SetRemote.
func (p *Programs) DeleteRemote(mac overlay.MAC) error { return p.remotes.Delete(mac[:]) }

func (p *Programs) addCounters(name peer.Name) error {
	cpus, err := ebpf.PossibleCPU()
	for _, direction := range []uint64{keySent, keyReceived} {
		if err == nil || errors.Is(err, ebpf.ErrKeyExist) {
			err = p.counters.Update(direction+uint64(name), make([]overlay.Counter, cpus), ebpf.UpdateNoExist)
		}
	}
	if errors.Is(err, ebpf.ErrKeyExist) {
		return nil
	}
	return err
}

// Counts returns how many frames have bypassed the bridge in each direction.
func (p *Programs) Counts() (sent, received overlay.Counter) {
	for key := uint64(0); p.counters.NextKey(key, &key) == nil; { // counters are never deleted
		if key&keySent != 0 {
			p.addTo(&sent, key)
		} else {
			p.addTo(&received, key)
		}
	}
	return sent, received
}

// Direct returns how many frames to and from a peer have bypassed the tunnel devices too.
func (p *Programs) Direct(name peer.Name) (sent, received overlay.Counter) {
	p.addTo(&sent, keySent+uint64(name))
	p.addTo(&received, keyReceived+uint64(name))
	return sent, received
}

func (p *Programs) addTo(sum *overlay.Counter, key uint64) {
	var perCPU []overlay.Counter
	_ = p.counters.Lookup(key, &perCPU) // a missing counter is zero
	for _, c := range perCPU {
		sum.Frames, sum.Bytes = sum.Frames+c.Frames, sum.Bytes+c.Bytes
	}
}
