package simhost

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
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
	// pairName is the datapath's end of the veth pair that leads to the bridge.
	pairName = "vethwe-datapath"

	vxlanHeader = 8
	vxlanFlags  = 0x08 << 56 // the VNI is valid (RFC 7348)
)

var tunnelName = translate.TunnelName(fastdp.DefaultPort)

// openVSwitch is the data path of hostnet.ModeBridgedFastdp.
type openVSwitch struct {
	*kernel
	module *odptest.Kernel
}

func newOpenVSwitch(k *kernel) *openVSwitch {
	o := &openVSwitch{kernel: k, module: odptest.New()}
	odptap.Use(o.module, func(vport string, frame []byte, tunnel *odp.Tunnel) {
		k.host.process.Load().output(func() { o.output(vport, frame, tunnel) })
	})
	return o
}

func (o *openVSwitch) newDatapath(p *process, c fastdp.Config) (*fastdp.Datapath, error) {
	c.ODP.Dial = (&netlinkDialer{module: o.module, process: p}).dial
	simkernel.Use(&c, simkernel.Kernel{Devices: noOffloads{}})

	d, err := fastdp.New(c)
	if err != nil {
		return nil, err
	}
	return d, d.AddPort(context.Background(), pairName)
}

func (o *openVSwitch) fromWorkload(frame []byte) {
	if !o.bridge.deliver(frame) {
		o.inject(pairName, frame)
	}
}

func (o *openVSwitch) fromSwitch(frame []byte) { o.inject(tapName, frame) }

func (o *openVSwitch) fromTunnel(remote netip.Addr, packet []byte) {
	vni := binary.BigEndian.Uint32(packet[4:]) >> 8
	outer := odp.Tunnel{ID: uint64(vni), Src: remote, Dst: o.host.addr, TTL: 64, Flags: odp.TunnelKey}
	o.inject(tunnelName, packet[vxlanHeader:], outer)
}

// inject applies the flows to a frame that arrives on a vport.
func (o *openVSwitch) inject(vport string, frame []byte, metadata ...odp.Key) {
	result, err := o.module.Inject(vport, frame, metadata...)
	if err != nil && !errors.Is(err, syscall.ENODEV) { // no daemon has created the vport yet
		o.host.net.t.Errorf("Open vSwitch on host %s: %v", o.host, err)
	}

	if result.Missed {
		o.trace(ToUserSpace, frame)
	} else if len(result.Outputs) == 0 {
		o.trace(DroppedByFlow, frame)
	}
	for _, out := range result.Outputs {
		o.output(out.Port, out.Frame, out.Tunnel)
	}
}

func (o *openVSwitch) output(vport string, frame []byte, tunnel *odp.Tunnel) {
	switch vport {
	case pairName:
		o.bridge.deliver(frame)
	case tapName:
		o.toSwitch(frame)
	case tunnelName:
		header := binary.BigEndian.AppendUint64(nil, vxlanFlags|tunnel.ID<<8)
		o.transmit(tunnel.Dst, append(header, frame...))
	}
}

// A netlinkDialer opens the netlink sockets of one process.
type netlinkDialer struct {
	module  *odptest.Kernel
	process *process
	upcalls int // the number of upcall sockets so far; only one goroutine opens them
}

func (d *netlinkDialer) dial(options odp.SocketOptions) (odp.Socket, error) {
	isUpcall := options.Silent // the driver sets this option on no other socket
	if !isUpcall {
		socket, err := d.module.Dial(options)
		return requestSocket{socket, d.process}, err
	}

	kept := d.process.sockets
	kept.mu.Lock()
	defer kept.mu.Unlock()
	if d.upcalls == len(kept.upcalls) {
		socket, err := d.module.Dial(options)
		if err != nil {
			return nil, err
		}
		kept.upcalls = append(kept.upcalls, socket)
	}

	socket := upcallSocket{kept.upcalls[d.upcalls], d.process.newHandle()}
	d.upcalls++
	context.AfterFunc(socket.open, func() { _ = socket.Socket.SetDeadline(time.Now()) }) // unblocks the reader
	return socket, socket.SetDeadline(time.Time{})
}

// A requestSocket stops working when its process is killed.
type requestSocket struct {
	odp.Socket
	process *process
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
	handle
}

func (s upcallSocket) Close() error { return s.handle.Close() }

func (s upcallSocket) Receive(bufs [][]byte, lengths []int) (int, error) {
	if err := s.process.awaitResume(s.open); err != nil {
		return 0, err
	}
	n, err := s.Socket.Receive(bufs, lengths)

	// The stall may have begun during the wait.
	if err := s.process.awaitResume(s.open); err != nil {
		return 0, err
	}
	return n, err
}
