package odp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"syscall"

	"github.com/overweave/overweave/odp/internal/nla"
)

// VportType is the type of a vport.
type VportType uint32

// Types of vports. Instead of a tunnel type, you can attach a tunnel device as Netdev: see [Conn.CreateTunnelDevice].
const (
	Netdev   VportType = 1 // an existing network device
	Internal VportType = 2 // a new network device of the host
	GRE      VportType = 3
	VXLAN    VportType = 4
	Geneve   VportType = 5
)

// String returns the name that ovs-dpctl uses.
func (t VportType) String() string {
	switch t {
	case Netdev:
		return "netdev"
	case Internal:
		return "internal"
	case GRE:
		return "gre"
	case VXLAN:
		return "vxlan"
	case Geneve:
		return "geneve"
	}
	return fmt.Sprintf("type%d", uint32(t))
}

// defaultPort returns the UDP port that IANA has assigned to a type of tunnel, or 0 for other types.
func (t VportType) defaultPort() uint16 { return map[VportType]uint16{VXLAN: 4789, Geneve: 6081}[t] }

// LocalPort is the port number of the network device with the datapath's name.
const LocalPort = 0

// AnyPort, as [VportSpec.Number], lets the kernel choose the port number.
const AnyPort = ^uint32(0)

// Vport is a snapshot of a datapath port.
type Vport struct {
	Datapath    Index
	Number      uint32
	Type        VportType
	Name        string
	UpcallPIDs  []uint32
	Ifindex     int32 // interface index of the device; 0 if unknown
	NetNSID     int32 // ID of the device's network namespace, if InOtherNS
	InOtherNS   bool
	DstPort     uint16 // UDP port of a tunnel
	GBP         bool   // VXLAN group policy
	Stats       VportStats
	UpcallStats *UpcallStats // since Linux 6.2
	Unknown     []Attr
}

// VportStats holds the counters of a vport.
type VportStats struct {
	RxPackets, TxPackets, RxBytes, TxBytes, RxErrors, TxErrors, RxDropped, TxDropped uint64
}

// UpcallStats counts the upcalls of a vport.
type UpcallStats struct{ Sent, Lost uint64 }

// VportSpec describes a new vport.
type VportSpec struct {
	Name string // name of the network device, 1 to 15 bytes
	Type VportType
	// Number is the port number, 1 to 65534; 0 or AnyPort lets the kernel choose.
	Number uint32
	// UpcallPIDs lists the upcall sockets (see [UpcallReader.PID]), from which the kernel selects one
	// by flow hash. If the list is empty, packets that match no flow are dropped, unless the datapath
	// uses PerCPU dispatch. Multiple sockets require the VportPIDs feature, and recent kernels refuse
	// more sockets than CPUs.
	UpcallPIDs []uint32
	DstPort    uint16 // UDP port of VXLAN and Geneve; 0 means 4789 and 6081
	GBP        bool   // VXLAN group policy
}

// CreateVport creates a vport. The error is syscall.EEXIST if the name is in use, and syscall.EBUSY if
// the number is in use or the device belongs to a bridge or another datapath.
//
// Two tunnels cannot share a UDP port. If the other tunnel has the same type and options, the error is
// syscall.EEXIST for VXLAN and syscall.EBUSY for Geneve. Otherwise it is syscall.EADDRINUSE. A network
// namespace can have only one GRE vport.
func (c *Conn) CreateVport(ctx context.Context, dp Index, spec VportSpec) (Vport, error) {
	op := "create vport " + orQuotes(spec.Name)
	if err := checkName(spec.Name); err != nil {
		return Vport{}, opError(op, err)
	}
	if spec.Type == 0 {
		return Vport{}, opError(op, specError("VportSpec.Type is required"))
	}
	v, err := c.vport(ctx, op, request{cmd: cmdNew, flags: flagEcho, dp: dp, body: spec.appendTo})
	if errors.Is(err, syscall.EAFNOSUPPORT) {
		err = &UnsupportedError{
			Feature: "vport type " + spec.Type.String(), Kernel: kernelRelease(c.sock), Err: err,
			Hint: "attach a device made by CreateTunnelDevice, or get the kernel module vport-" + spec.Type.String(),
		}
	}
	return v, err
}

func (s VportSpec) appendTo(e *nla.Encoder) {
	e.String(vportName, s.Name)
	e.U32(vportType, uint32(s.Type))
	if s.Number != 0 && s.Number != AnyPort {
		e.U32(vportPortNo, s.Number)
	}
	appendPIDs(e, s.UpcallPIDs)
	if port := s.Type.defaultPort(); port != 0 {
		m := e.Begin(vportOptions)
		e.U16(optDstPort, cmp.Or(s.DstPort, port)) // in the machine's byte order, unlike the ports in keys
		if s.GBP {
			ext := e.Begin(optExtension)
			e.Flag(extGBP)
			e.End(ext)
		}
		e.End(m)
	}
}

// appendPIDs appends the upcall sockets. The kernel refuses an empty list, so the PID 0 stands for it.
func appendPIDs(e *nla.Encoder, pids []uint32) {
	if len(pids) == 0 {
		pids = []uint32{0}
	}
	e.U32s(vportUpcallPID, pids)
}

// SetUpcallPIDs replaces a vport's upcall sockets. If pids is empty, packets that match no flow are
// dropped.
func (c *Conn) SetUpcallPIDs(ctx context.Context, dp Index, number uint32, pids ...uint32) (Vport, error) {
	return c.vport(ctx, fmt.Sprintf("set the upcall sockets of port %d", number), request{cmd: cmdSet, flags: flagEcho, dp: dp,
		body: func(e *nla.Encoder) {
			e.U32(vportPortNo, number)
			appendPIDs(e, pids)
		}})
}

// Vport looks up a vport by name in all datapaths. The error matches os.ErrNotExist if the vport
// does not exist.
func (c *Conn) Vport(ctx context.Context, name string) (Vport, error) {
	op := "find vport " + orQuotes(name)
	if err := checkName(name); err != nil {
		return Vport{}, opError(op, err)
	}
	return c.vport(ctx, op, request{cmd: cmdGet, body: func(e *nla.Encoder) { e.String(vportName, name) }})
}

// VportByNumber looks up a vport by port number.
func (c *Conn) VportByNumber(ctx context.Context, dp Index, number uint32) (Vport, error) {
	return c.vport(ctx, fmt.Sprintf("find port %d", number), request{cmd: cmdGet, dp: dp,
		body: func(e *nla.Encoder) { e.U32(vportPortNo, number) }})
}

// DeleteVport deletes a vport. A device attached as [Netdev] continues to exist. The local port cannot be deleted.
func (c *Conn) DeleteVport(ctx context.Context, dp Index, number uint32) error {
	return c.do(ctx, fmt.Sprintf("delete port %d", number), request{family: c.families.vport, cmd: cmdDel, dp: dp,
		body: func(e *nla.Encoder) { e.U32(vportPortNo, number) }}, nil)
}

// Vports lists a datapath's vports. It reads the complete list before yielding the first element,
// and yields the error if reading fails.
func (c *Conn) Vports(ctx context.Context, dp Index) iter.Seq2[Vport, error] {
	return list(ctx, c, "list vports", request{family: c.families.vport, cmd: cmdGet, dp: dp}, decodeVport)
}

func (c *Conn) vport(ctx context.Context, op string, r request) (v Vport, err error) {
	r.family = c.families.vport
	err = c.object(ctx, op, r, func(dp Index, attrs []byte) (err error) {
		v, err = decodeVport(dp, attrs)
		return err
	})
	return v, err
}

func decodeVport(dp Index, b []byte) (Vport, error) {
	v := Vport{Datapath: dp}
	err := eachAttr("vport", b, v.decodePart)
	return v, err
}

func (v *Vport) decodePart(typ uint16, p []byte) error {
	switch {
	case typ == vportName:
		v.Name = cString(p)
	case typ == vportPortNo && len(p) == 4:
		v.Number = he32(p)
	case typ == vportType && len(p) == 4:
		v.Type = VportType(he32(p))
	case typ == vportUpcallPID:
		v.UpcallPIDs = u32s(p)
	case typ == vportIfindex && len(p) == 4:
		v.Ifindex = int32(he32(p))
	case typ == vportNetNSID && len(p) == 4:
		v.NetNSID, v.InOtherNS = int32(he32(p)), true
	case typ == vportStats && len(p) >= 64:
		v.Stats = VportStats{
			RxPackets: he64(p), TxPackets: he64(p[8:]), RxBytes: he64(p[16:]), TxBytes: he64(p[24:]),
			RxErrors: he64(p[32:]), TxErrors: he64(p[40:]), RxDropped: he64(p[48:]), TxDropped: he64(p[56:]),
		}
	case typ == vportOptions:
		return eachAttr("vport", p, v.decodeOption)
	case typ == vportUpcallStats:
		v.UpcallStats = new(UpcallStats)
		return eachAttr("vport", p, v.UpcallStats.decodePart)
	case typ == vportPad:
	case typ <= vportUpcallStats:
		return wrongLength("vport", typ)
	default:
		v.Unknown = append(v.Unknown, cloneAttr(typ, p))
	}
	return nil
}

func (v *Vport) decodeOption(typ uint16, p []byte) error {
	switch {
	case typ == optDstPort && len(p) == 2:
		v.DstPort = he16(p)
	case typ == optExtension:
		return eachAttr("vport", p, func(typ uint16, _ []byte) error {
			v.GBP = v.GBP || typ == extGBP
			return nil
		})
	}
	return nil
}

// decodePart decodes an attribute. Unusually for netlink, the attribute types begin with 0.
func (s *UpcallStats) decodePart(typ uint16, p []byte) error {
	switch {
	case typ == 0 && len(p) == 8:
		s.Sent = he64(p)
	case typ == 1 && len(p) == 8:
		s.Lost = he64(p)
	}
	return nil
}
