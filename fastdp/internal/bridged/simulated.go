package bridged

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
)

// A SimulatedHost is the machine around a [Simulated] kernel.
type SimulatedHost interface {
	// LocalMACs returns the addresses that the bridge has learned from containers, with their ports.
	LocalMACs() map[overlay.MAC]int
	// Deliver passes a frame to the containers.
	Deliver(frame []byte)
	// Transmit sends a VXLAN packet.
	Transmit(p Path, packet []byte)
	// Upcall queues a function for [SimulatedProcess.Serve], as Linux queues a packet on a socket.
	// frame is the frame that leaves the kernel this way, or nil.
	Upcall(frame []byte, handle func())
}

// A SimulatedProcess is one run of the daemon on a [SimulatedHost].
type SimulatedProcess interface {
	// Alive reports false once the process has been killed. It then no longer changes the kernel.
	Alive() bool
	// Transmit sends a VXLAN packet from user space.
	Transmit(p Path, packet []byte)
	// Serve calls the functions that were passed to Upcall, until ctx is done.
	Serve(ctx context.Context)
}

// Simulated is a kernel in memory that forwards frames as the VXLAN devices and the nftables table do.
// Its state outlives a Driver. It does not simulate GSO, the resolver, or damage by other
// programs. It is safe for concurrent use.
type Simulated struct {
	host SimulatedHost

	mu        sync.Mutex
	handler   handler // of the latest Driver
	state     plan
	receivers map[uint16]int
	traffic   map[overlay.MAC]traffic // since the last reading
	muted     map[overlay.MAC]bool    // see useWatcher
}

// NewSimulated returns the kernel of a host that has just booted.
func NewSimulated(host SimulatedHost) *Simulated {
	return &Simulated{host: host, traffic: map[overlay.MAC]traffic{}, muted: map[overlay.MAC]bool{}}
}

// For returns the value of [Config.Kernel] for one process.
func (s *Simulated) For(p SimulatedProcess) Opener { return &simulatedAccess{Simulated: s, process: p} }

// RemoveTunnels removes the VXLAN devices and their entries, like [Remove].
func (s *Simulated) RemoveTunnels() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state, s.receivers = plan{}, nil
}

// Steers reports whether the bridge has a static entry that leads to a sender. Such an entry takes
// precedence even if the address belongs to a local container by now.
func (s *Simulated) Steers(mac overlay.MAC) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, steered := s.state.remote[mac]
	return steered
}

// Send sends a container's frame through a tunnel if its destination is offloaded, and reports whether it has.
func (s *Simulated) Send(frame []byte) bool {
	dst := overlay.MAC(frame)

	s.mu.Lock()
	o, offloaded := s.state.remote[dst]
	if offloaded {
		t := s.traffic[dst]
		t.sent.Frames++
		s.traffic[dst] = t
	}
	first := offloaded && s.state.reportUse && !s.muted[dst]
	if first {
		s.muted[dst] = true
	}
	s.mu.Unlock()

	if first {
		s.upcall(nil, func(h handler) { h.used(dst) })
	}
	if offloaded {
		s.host.Transmit(o.Path, encapsulate(nil, o.VNI, frame))
	}
	return offloaded
}

// Receive handles a VXLAN packet that has passed the IPsec policies. The table in rules_linux.go makes the
// same decisions. Receive may retain the packet.
func (s *Simulated) Receive(p Path, packet []byte) {
	datagram := slices.Concat(make([]byte, udpHeader), packet)
	binary.BigEndian.PutUint16(datagram[2:], p.Port)
	_, vni, frame, ok := decapsulate(datagram)
	if !ok {
		return
	}
	dst, src := overlay.MAC(frame), overlay.MAC(frame[6:])

	s.mu.Lock()
	listening := s.receivers[p.Port] != 0
	accepted := s.state.paths[p]
	reflector, isEcho := s.state.echoes[dst]
	_, isLocal := s.state.local[dst]
	sender, isRemote := s.state.remote[src]
	if accepted && isLocal && isRemote {
		t := s.traffic[src]
		t.received.Frames++
		s.traffic[src] = t
	}
	s.mu.Unlock()

	switch {
	case !listening:
	case accepted && isLocal && isRemote && vni == sender.VNI.Reversed():
		s.host.Deliver(frame)
	case accepted && isEcho && src == dst:
		s.host.Transmit(reflector.Path, encapsulate(nil, reflector.VNI, frame))
	case accepted && link.Unaddressed(frame):
		s.upcall(nil, func(h handler) { h.probe(frame, false, 0) })
	default:
		from := translate.Outer{Src: p.Remote, Dst: p.Local}
		s.upcall(frame, func(h handler) { h.packet(from, datagram, new([1]overlay.Frame)) })
	}
}

// upcall queues an event for the Driver that reads it, which may belong to a later process.
func (s *Simulated) upcall(frame []byte, event func(handler)) {
	s.host.Upcall(frame, func() {
		s.mu.Lock()
		h := s.handler
		s.mu.Unlock()
		event(h)
	})
}

// simulatedAccess implements kernel for one process.
type simulatedAccess struct {
	*Simulated
	process SimulatedProcess

	cfg     Config
	guarded sync.Map // of UDP ports
	stop    context.CancelFunc
	serving sync.WaitGroup
}

func (a *simulatedAccess) open(c Config, h handler) (kernel, error) {
	a.mu.Lock()
	a.handler = h
	a.mu.Unlock()

	ctx, stop := context.WithCancel(context.Background())
	a.cfg, a.stop = c, stop
	a.serving.Go(func() { a.process.Serve(ctx) })
	return a, nil
}

func (a *simulatedAccess) close() {
	a.stop()
	a.serving.Wait()
}

func (a *simulatedAccess) read(withPorts bool) (reading, error) {
	var r reading
	if withPorts {
		r.local = a.host.LocalMACs()
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	r.remote = withoutPeers(a.state.remote)
	r.echoes = withoutPeers(a.state.echoes)
	r.paths = slices.Collect(maps.Keys(a.state.paths))
	r.traffic, a.traffic = a.traffic, map[overlay.MAC]traffic{}
	maps.DeleteFunc(a.muted, func(mac overlay.MAC, _ bool) bool { return r.traffic[mac].sent.Frames == 0 })
	return r, nil
}

// withoutPeers returns a copy of offloads without the names of their peers, which Linux does not store.
func withoutPeers(offloads map[overlay.MAC]Offload) map[overlay.MAC]Offload {
	stored := make(map[overlay.MAC]Offload, len(offloads))
	for mac, o := range offloads {
		o.Peer = 0
		stored[mac] = o
	}
	return stored
}

func (a *simulatedAccess) write(want plan) (Snapshot, error) {
	const anyIndex = 1 // the Driver only tells devices that exist from devices that do not
	s := Snapshot{Remote: want.remote, Local: want.local, Senders: map[netip.Addr]int{}, Receivers: map[uint16]int{a.cfg.Port: anyIndex}}
	for p := range want.paths {
		s.Receivers[p.Port] = anyIndex
		s.Senders[p.Local] = anyIndex + 1
	}

	for port := range s.Receivers {
		if err := a.guard(port); err != nil {
			return Snapshot{}, err
		}
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.process.Alive() {
		a.state, a.receivers = want, s.Receivers
	}
	return s, nil
}

func (a *simulatedAccess) guard(port uint16) error {
	_, done := a.guarded.LoadOrStore(port, true)
	if done || a.cfg.Guard == nil {
		return nil
	}
	return a.cfg.Guard(port)
}

func (a *simulatedAccess) writeLocal(local map[overlay.MAC]int, _ []overlay.MAC) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.process.Alive() {
		return net.ErrClosed
	}
	a.state.local = local
	return nil
}

func (a *simulatedAccess) send(p Path, packet []byte) error {
	a.process.Transmit(p, slices.Clone(packet))
	return nil
}

func (a *simulatedAccess) sendProbe(p Path, vni translate.VNI, frame []byte) error {
	a.process.Transmit(p, encapsulate(nil, vni, frame))
	return nil
}

func (*simulatedAccess) sendFromHost(Path, translate.VNI, func(string) error) error {
	return errors.ErrUnsupported
}

func (*simulatedAccess) previousTargets() map[netip.Addr]overlay.MAC {
	return map[netip.Addr]overlay.MAC{}
}
func (*simulatedAccess) dropped() bool { return false }
