package dnshold

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// maxSinkAddrs allows for two addresses in each of the 1,024 networks, and for further addresses on the bridge.
const maxSinkAddrs = 4096

// A sink discards the UDP queries that reach port 53 of some addresses, so that the kernel does not refuse
// them. While the rules exist, no query for a reserved address gets that far.
//
// An eBPF program in the kernel's socket lookup passes the queries to a socket that nobody reads. Unlike a
// socket on port 53, it is in no other server's way. It needs Linux 5.9, and ends with the process.
//
// The zero value has no addresses, and holds nothing in the kernel.
type sink struct {
	addrs   []netip.Addr
	sockets *ebpf.Map        // by sinkKey; nil while there are no addresses
	unread  map[int]*os.File // by address family
	opened  []io.Closer
}

// A sinkKey has the layout of the fields local_ip4 and local_ip6 in struct bpf_sk_lookup. The field of the
// other IP version is zero.
type sinkKey struct {
	IPv4 [4]byte
	IPv6 [16]byte
}

func keyOf(addr netip.Addr) sinkKey {
	if addr.Is4() {
		return sinkKey{IPv4: addr.As4()}
	}
	return sinkKey{IPv6: addr.As16()}
}

// set replaces the addresses, in the calling thread's network namespace. After an error, the sink is empty.
func (s *sink) set(addrs []netip.Addr) error {
	if len(addrs) == 0 {
		s.close()
		return nil
	}

	err := s.update(addrs)
	if err != nil {
		s.close()
	}
	return err
}

func (s *sink) update(addrs []netip.Addr) error {
	if s.sockets == nil {
		if err := s.open(); err != nil {
			return err
		}
	}

	for _, addr := range s.addrs {
		if slices.Contains(addrs, addr) {
			continue
		}
		if err := s.sockets.Delete(keyOf(addr)); err != nil {
			return fmt.Errorf("remove %s: %w", addr, err)
		}
	}

	for _, addr := range addrs {
		if slices.Contains(s.addrs, addr) {
			continue
		}
		if err := s.add(addr); err != nil {
			return fmt.Errorf("add %s: %w", addr, err)
		}
	}

	s.addrs = addrs
	return nil
}

// open attaches the program, with an empty map.
func (s *sink) open() (err error) {
	s.unread = map[int]*os.File{}

	s.sockets, err = ebpf.NewMap(&ebpf.MapSpec{
		Name:       "ow_dns_sink",
		Type:       ebpf.SockHash,
		KeySize:    sinkKeySize,
		ValueSize:  8,
		MaxEntries: maxSinkAddrs,
	})
	if err != nil {
		return err
	}
	s.opened = append(s.opened, s.sockets)

	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name:         "ow_dns_sink",
		Type:         ebpf.SkLookup,
		AttachType:   ebpf.AttachSkLookup,
		License:      "Apache-2.0",
		Instructions: sinkProgram(s.sockets),
	})
	if err != nil {
		return err
	}
	defer program.Close() // the link keeps it loaded

	netns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer netns.Close()

	attached, err := link.AttachNetNs(int(netns.Fd()), program)
	if err != nil {
		return err
	}
	s.opened = append(s.opened, attached)
	return nil
}

func (s *sink) add(addr netip.Addr) error {
	family := unix.AF_INET6
	if addr.Is4() {
		family = unix.AF_INET
	}

	if s.unread[family] == nil {
		socket, err := openUnread(family)
		if err != nil {
			return err
		}
		s.unread[family] = socket
		s.opened = append(s.opened, socket)
	}
	return s.sockets.Put(keyOf(addr), uint64(s.unread[family].Fd()))
}

func (s *sink) close() {
	for _, c := range slices.Backward(s.opened) {
		_ = c.Close() // the kernel releases the descriptor in any case
	}
	*s = sink{}
}

// openUnread returns a UDP socket with the smallest receive buffer. The map accepts only bound sockets.
func openUnread(family int) (*os.File, error) {
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}

	var loopback unix.Sockaddr = &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}
	if family == unix.AF_INET6 {
		loopback = &unix.SockaddrInet6{Addr: netip.IPv6Loopback().As16()}
	}

	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0),
		unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1), // the loopback device may lack its address
		unix.Bind(fd, loopback),
	)
	if err != nil {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("bind", err)
	}
	return os.NewFile(uintptr(fd), "DNS sink"), nil
}

// The offsets of fields in struct bpf_sk_lookup.
const (
	lookupProtocolAt = 12
	lookupAddrsAt    = 40
	lookupPortAt     = 60 // in host byte order

	sinkKeySize = lookupPortAt - lookupAddrsAt
)

// sinkProgram selects the map's socket for a UDP packet to port 53, and leaves all other packets to the kernel.
func sinkProgram(sockets *ebpf.Map) asm.Instructions {
	const (
		lookup = asm.R6
		socket = asm.R7
		keyAt  = -sinkKeySize // on the stack
		skPass = 1
	)

	code := asm.Instructions{
		asm.Mov.Reg(lookup, asm.R1),
		asm.LoadMem(asm.R0, lookup, lookupPortAt, asm.Word),
		asm.JNE.Imm(asm.R0, dnsPort, "pass"),
		asm.LoadMem(asm.R0, lookup, lookupProtocolAt, asm.Word),
		asm.JNE.Imm(asm.R0, unix.IPPROTO_UDP, "pass"),
	}

	// A map takes its key only from the stack.
	for at := int16(0); at < sinkKeySize; at += 4 {
		code = append(code,
			asm.LoadMem(asm.R0, lookup, lookupAddrsAt+at, asm.Word),
			asm.StoreMem(asm.RFP, keyAt+at, asm.R0, asm.Word),
		)
	}

	return append(code,
		asm.LoadMapPtr(asm.R1, sockets.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, keyAt),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "pass"),
		asm.Mov.Reg(socket, asm.R0),

		asm.Mov.Reg(asm.R1, lookup),
		asm.Mov.Reg(asm.R2, socket),
		asm.Mov.Imm(asm.R3, 0),
		asm.FnSkAssign.Call(),

		asm.Mov.Reg(asm.R1, socket),
		asm.FnSkRelease.Call(),

		asm.Mov.Imm(asm.R0, skPass).WithSymbol("pass"),
		asm.Return(),
	)
}
