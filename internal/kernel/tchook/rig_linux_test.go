package tchook

import (
	"encoding/binary"
	"errors"
	"net"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.MainIsolated(m) }

// The test frames have an experimental EtherType, followed by one byte that tells them apart.
const (
	etherType, kindAt = 0x88b5, 14

	allowed, denied, unsealed, sealed, last = 1, 2, 3, 4, 5
)

// deny returns checks that drop the frames of some kinds.
func deny(kinds ...uint32) []bpf.Instruction {
	program := []bpf.Instruction{bpf.LoadAbsolute{Off: kindAt, Size: 1}}
	for _, kind := range kinds {
		program = append(program, bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: kind, SkipTrue: 1}, bpf.RetConstant{Val: 2})
	}
	return append(program, bpf.RetConstant{Val: 0xffffffff})
}

// testSeal turns unsealed frames into sealed frames, and drops the frames that are sealed already. Like the real seal, it
// lets no frame through if it runs twice, or before testChecks.
func testSeal() asm.Instructions {
	return asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.LoadAbs(kindAt, asm.Byte),
		asm.JEq.Imm(asm.R0, sealed, "drop"),
		asm.JNE.Imm(asm.R0, unsealed, "pass"),
		asm.StoreImm(asm.RFP, -4, sealed, asm.Byte),
		asm.Mov.Reg(asm.R1, asm.R6), asm.Mov.Imm(asm.R2, kindAt), asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, -4),
		asm.Mov.Imm(asm.R4, 1), asm.Mov.Imm(asm.R5, 0), asm.FnSkbStoreBytes.Call(),
		asm.Mov.Imm(asm.R0, next).WithSymbol("pass"), asm.Return(),
		asm.Mov.Imm(asm.R0, 2).WithSymbol("drop"), asm.Return(),
	}
}

var testChecks = deny(denied, sealed)

// What arrives of the frames that rig.arriving sends.
var (
	open      = []byte{allowed, denied, unsealed}
	checked   = []byte{allowed, unsealed}
	protected = []byte{allowed, sealed}
)

// A rig is a veth pair whose end "port" is protected by a Keeper.
type rig struct {
	*testing.T
	keeper  *Keeper
	port    Port
	sockets [2]int // on the port and on its peer
}

func newRig(t *testing.T, placement Placement) *rig {
	labtest.Require(t)
	pair := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "port"}, PeerName: "peer"}
	require.NoError(t, netlink.LinkAdd(pair))
	r := &rig{T: t, keeper: NewKeeper("bridge"), port: Port{Name: "port", Index: pair.Index, Placement: placement}}
	t.Cleanup(func() { require.NoError(t, errors.Join(netlink.LinkDel(pair), Remove("bridge"))) })
	for i, name := range []string{"port", "peer"} {
		l, err := netlink.LinkByName(name)
		require.NoError(t, err)
		require.NoError(t, netlink.LinkSetUp(l))
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		require.NoError(t, err)
		t.Cleanup(func() { _ = unix.Close(fd) })
		// A socket for one protocol receives frames after the ingress hook.
		protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, etherType))
		require.NoError(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: l.Attrs().Index}))
		require.NoError(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 30}))
		r.sockets[i] = fd
	}
	// The kernel activates the queues of a device in the background.
	require.Eventually(t, func() bool {
		port, errPort := netlink.LinkByName("port")
		peer, errPeer := netlink.LinkByName("peer")
		return errPort == nil && errPeer == nil && port.Attrs().Flags&peer.Attrs().Flags&net.FlagRunning != 0
	}, time.Minute, time.Millisecond)
	return r
}

// newTCXRig is like newRig for a test that needs tcx. It returns nil if the test has run elsewhere.
func newTCXRig(t *testing.T, placement Placement) *rig {
	if !labtest.RequireKernel(t, lab.TCX) {
		return nil
	}
	return newRig(t, placement)
}

// protect sets the checks and the seal on both hooks, and reports whether that was a repair.
func (r *rig) protect() bool {
	r.Helper()
	checks, err := r.keeper.SetChecks(r.port, testChecks, testChecks)
	require.NoError(r, err)
	seal, err := r.keeper.SetSeal(r.port, testSeal(), testSeal())
	require.NoError(r, err)
	require.NoError(r, r.keeper.Gaps())
	return checks || seal
}

// arriving sends frames from one socket, and returns the kinds of those that reach the other socket.
func (r *rig) arriving(from, to int) (kinds []byte) {
	// Frames that are sent on one CPU arrive in order.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, one unix.CPUSet
	require.NoError(r, unix.SchedGetaffinity(0, &all))
	for cpu := 0; one.Count() == 0; cpu++ {
		if all.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	require.NoError(r, unix.SchedSetaffinity(0, &one))
	defer func() { require.NoError(r, unix.SchedSetaffinity(0, &all)) }()

	frame := slices.Concat(slices.Repeat([]byte{0xff}, 6), []byte{2, 0, 0, 0, 0, 1, etherType >> 8, etherType & 0xff}, make([]byte, 50))
	for _, kind := range []byte{allowed, denied, unsealed, last} {
		frame[kindAt] = kind
		_, _ = unix.Write(from, frame) // fails if the egress hook drops the frame
	}
	for {
		_, err := unix.Read(to, frame)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		require.NoError(r, err)
		if frame[kindAt] == last {
			return kinds
		}
		kinds = append(kinds, frame[kindAt])
	}
}

// expect checks which frames pass each hook.
func (r *rig) expect(want []byte, when string) {
	r.Helper()
	require.Equal(r, want, r.arriving(r.sockets[1], r.sockets[0]), "ingress, %s", when)
	require.Equal(r, want, r.arriving(r.sockets[0], r.sockets[1]), "egress, %s", when)
}

// roles returns the roles of the tcx programs and of the filters on a hook.
func (r *rig) roles(h Hook) (programs, filters []Role) {
	c, err := dial()
	require.NoError(r, err)
	defer c.Close()
	s, err := Inspect(c, h)
	require.NoError(r, err)
	for _, p := range s.Programs {
		programs = append(programs, p.Role)
	}
	for _, f := range s.Filters {
		filters = append(filters, f.Role)
	}
	return programs, filters
}

// acceptAll attaches a tcx program of another agent to both hooks. The program accepts every frame.
func (r *rig) acceptAll(position link.Anchor) {
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "monitor", Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
	require.NoError(r, err)
	defer program.Close()
	for _, h := range bothHooks(r.port.Index) {
		require.NoError(r, attach(h, program, position))
	}
}

// tc runs a command of tc. An underscore stands for a space within an argument.
func (r *rig) tc(command string) string {
	r.Helper()
	args := strings.Fields(command)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "_", " ")
	}
	out, err := exec.Command(labtest.RequireTool(r, "tc", "iproute2"), args...).CombinedOutput()
	require.NoError(r, err, "%s", out)
	return string(out)
}

// restart replaces the Keeper, which then knows nothing about the port.
func (r *rig) restart() { r.keeper = NewKeeper("bridge") }
