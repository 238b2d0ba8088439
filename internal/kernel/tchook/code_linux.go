package tchook

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// longestFilter is the number of instructions that fit the largest datagram of a dump, which has 32,448 bytes. The
// kernel lists a classic filter in one message, which has 8 bytes for each instruction and about 100 other bytes.
const longestFilter = 4000

// code is the wanted program for one role on one hook.
type code struct {
	role    Role
	classic []bpf.RawInstruction // for Checks, including the signature
	ebpf    asm.Instructions     // for the other roles
	digest  [sha256.Size]byte    // of the instructions; zero if the hook should have no such program
}

func checksCode(program []bpf.Instruction) (code, error) {
	if len(program) == 0 {
		return code{role: Checks}, nil
	}
	raw, err := bpf.Assemble(program)
	if err != nil {
		return code{}, err
	}
	return classicCode(slices.Insert(raw, 0, signature)), nil
}

func classicCode(raw []bpf.RawInstruction) code {
	return code{role: Checks, classic: raw, digest: sha256.Sum256(encode(raw...))}
}

func ebpfCode(role Role, program asm.Instructions) (code, error) {
	if len(program) == 0 {
		return code{role: role}, nil
	}
	var encoded bytes.Buffer
	err := slices.Clone(program).Marshal(&encoded, binary.LittleEndian) // Marshal resolves the labels in place
	return code{role: role, ebpf: program, digest: sha256.Sum256(encoded.Bytes())}, err
}

func (c code) empty() bool { return c.digest == [sha256.Size]byte{} }

func (c code) priority() uint32 {
	switch c.role {
	case Seal:
		return sealPriority
	case Clamp:
		return clampPriority
	}
	return checksPriority
}

// filterName identifies an eBPF filter, because the kernel does not return the instructions of an eBPF program.
func (c code) filterName() string { return fmt.Sprintf("%s %x", filterNames[c.role], c.digest[:8]) }

// programName identifies a tcx program. It covers the sentinel, because a program stops working with its sentinel.
func (c code) programName(sentinel int, placement Placement) string {
	const maxLength = 15
	mark := "_"
	if c.role == Seal && placement == OnlyTCX {
		mark = onlyTCXMark
	}
	sum := sha256.Sum256(fmt.Append(c.digest[:], sentinel))
	return fmt.Sprintf("%s%s%x", namePrefixes[c.role], mark, sum)[:maxLength]
}

// runsIn reports whether a filter has the code.
func (c code) runsIn(f Filter) bool {
	if c.role != Checks {
		return f.Role == c.role && f.name == c.filterName()
	}
	return f.Role == Checks && bytes.Equal(f.Ops, encode(c.classic...))
}

// writeFilter adds or replaces the filter with the code's role.
func (c code) writeFilter(conn *netlink.Conn, h Hook) error {
	if len(c.classic) > longestFilter {
		return unsupported("the checks are too long for a tc filter")
	}
	if c.role == Checks {
		return addFilter(conn, h, checksPriority, classicOptions(c.classic))
	}
	program, err := load("", c.ebpf)
	if err != nil {
		return err
	}
	defer program.Close() // the filter keeps the program loaded
	return addFilter(conn, h, c.priority(), programOption(program), nlmsg.Attr(attrName, []byte(c.filterName()+"\x00")))
}

// instructions returns the code for tcx. Checks count their drops in a map, unless that is nil.
func (c code) instructions(drops *ebpf.Map) (asm.Instructions, error) {
	if c.role != Checks {
		return c.ebpf, nil
	}

	program, err := translate(c.classic)
	if err != nil {
		return nil, err
	}
	return forTCX(program, drops), nil
}
