package fakehost

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/rig/odptap"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

const (
	vxlanHeader = 8
	vxlanFlags  = 0x08 << 56 // the VNI is valid (RFC 7348)
)

// OpenVSwitch returns the Open vSwitch module of the current boot.
func (m *Machine) OpenVSwitch() *odptest.Kernel {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ovs != nil {
		return m.ovs
	}

	// Nobody else knows the new module yet, so its lock is free.
	m.ovs = odptest.New()
	if m.cfg.NoOpenVSwitch {
		m.ovs.RemoveModule()
	}
	odptap.Use(m.ovs, func(vport string, frame []byte, tunnel *odp.Tunnel) {
		if p := m.process.Load(); p != nil {
			p.Output(func() { m.output(vport, frame, tunnel) })
		} else {
			m.output(vport, frame, tunnel)
		}
	})
	return m.ovs
}

// withDatapaths calls f with a temporary connection to Open vSwitch.
func (m *Machine) withDatapaths(f func(context.Context, *odp.Conn) error) error {
	ctx := context.Background() // each request has its own timeout
	conn, err := odp.Open(ctx, odp.Config{Dial: m.OpenVSwitch().Dial})
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, conn), conn.Close())
}

// openVSwitch is the data path of hostnet.ModeBridgedFastdp and hostnet.ModeFastdp.
type openVSwitch struct {
	*bridge
	direct bool // the workloads are ports of the datapath
}

func (o openVSwitch) newDatapath(h *Host, c fastdp.Config) (*fastdp.Datapath, error) {
	c.ODP.Dial = (&netlinkDialer{module: o.machine.OpenVSwitch(), host: h}).dial
	simkernel.Use(&c, simkernel.Kernel{Devices: noOffloads{}})
	return fastdp.New(c)
}

func (o openVSwitch) fromWorkload(from *NIC, frame []byte) {
	if o.direct {
		o.machine.inject(from.port.name, frame)
	} else if !o.deliver(frame) {
		o.machine.inject(o.names.DatapathPair, frame)
	}
}

func (o openVSwitch) fromSwitch(frame []byte) { o.machine.inject(o.names.TAP, frame) }

func (m *Machine) injectTunnelled(local, remote netip.Addr, port uint16, packet []byte) {
	vni := binary.BigEndian.Uint32(packet[4:]) >> 8
	outer := odp.Tunnel{ID: uint64(vni), Src: remote, Dst: local, TTL: 64, Flags: odp.TunnelKey}
	m.inject(translate.TunnelName(port), packet[vxlanHeader:], outer)
}

// inject applies the flows to a frame that arrives on a vport.
func (m *Machine) inject(vport string, frame []byte, metadata ...odp.Key) {
	result, err := m.OpenVSwitch().Inject(vport, frame, metadata...)
	failed := err != nil && !errors.Is(err, syscall.ENODEV) // no program has created the vport yet
	if u := m.underlay.Load(); failed && u != nil && u.Failed != nil {
		u.Failed(err)
	}

	if result.Missed {
		m.trace(ToUserSpace, frame)
	} else if len(result.Outputs) == 0 {
		m.trace(DroppedByFlow, frame)
	}
	for _, out := range result.Outputs {
		m.output(out.Port, out.Frame, out.Tunnel)
	}
}

// output passes on a frame that leaves a datapath.
func (m *Machine) output(vport string, frame []byte, tunnel *odp.Tunnel) {
	if port, isTunnel := tunnelPort(vport); isTunnel && tunnel != nil {
		header := binary.BigEndian.AppendUint64(nil, vxlanFlags|tunnel.ID<<8)
		m.transmit(netip.AddrPortFrom(tunnel.Dst, port), append(header, frame...))
		return
	}

	m.mu.Lock()
	var b *bridge
	l := m.own.links[vport]
	if l != nil {
		b = m.bridges[l.owner]
	}
	m.mu.Unlock()

	switch {
	case b == nil: // the device has been removed
	case vport == b.names.DatapathPair:
		b.deliver(frame)
	case vport == b.names.TAP:
		b.toSwitch(frame)
	default:
		for _, nic := range b.plugged() {
			if nic.port == l {
				nic.offer(frame)
			}
		}
	}
}

// tunnelPort reverses [translate.TunnelName].
func tunnelPort(vport string) (_ uint16, isTunnel bool) {
	number, found := strings.CutPrefix(vport, "vxlan-")
	if !found {
		return 0, false
	}
	port, err := strconv.ParseUint(number, 10, 16)
	return uint16(port), err == nil
}

// A netlinkDialer opens the netlink sockets of one Host.
type netlinkDialer struct {
	module  *odptest.Kernel
	host    *Host
	upcalls int // the number of upcall sockets so far; only one goroutine opens them
}

func (d *netlinkDialer) dial(options odp.SocketOptions) (odp.Socket, error) {
	process := d.host.process

	isUpcall := options.Silent // the driver sets this option on no other socket
	if !isUpcall {
		socket, err := d.module.Dial(options)
		return requestSocket{socket, process}, err
	}

	kept := d.host.sockets
	kept.mu.Lock()
	defer kept.mu.Unlock()
	if d.upcalls == len(kept.upcalls) {
		socket, err := d.module.Dial(options)
		if err != nil {
			return nil, err
		}
		kept.upcalls = append(kept.upcalls, socket)
	}

	socket := upcallSocket{kept.upcalls[d.upcalls], process.NewHandle()}
	d.upcalls++
	context.AfterFunc(socket.handle.open, func() { _ = socket.SetDeadline(time.Now()) }) // unblocks the reader
	return socket, socket.SetDeadline(time.Time{})
}

// A requestSocket stops working when its process has exited.
type requestSocket struct {
	odp.Socket
	process *Process
}

func (s requestSocket) Send(messages []byte) error {
	if !s.process.Alive() {
		return net.ErrClosed
	}
	return s.Socket.Send(messages)
}

// An upcallSocket is a handle for a socket that may outlive its process.
type upcallSocket struct {
	odp.Socket
	handle Handle
}

func (s upcallSocket) Close() error { return s.handle.Close() }

func (s upcallSocket) Receive(bufs [][]byte, lengths []int) (int, error) {
	if err := s.handle.AwaitResume(); err != nil {
		return 0, err
	}
	n, err := s.Socket.Receive(bufs, lengths)

	// The stall may have begun during the wait.
	if err := s.handle.AwaitResume(); err != nil {
		return 0, err
	}
	return n, err
}
