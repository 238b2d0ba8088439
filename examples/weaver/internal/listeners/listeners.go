// Package listeners finds out who listens on this host's ports, and whether the daemon could listen.
package listeners

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Open listens on an address. The network may be any variant of TCP or UDP.
func Open(network, address string) (io.Closer, error) {
	if strings.HasPrefix(network, "tcp") {
		return net.Listen(network, address)
	}
	return net.ListenPacket(network, address)
}

// A Socket is a listening TCP socket or a bound UDP socket.
type Socket struct {
	Addr  netip.Addr
	inode string
}

// On returns the sockets on a port of the protocol "tcp" or "udp", in the network namespace of the calling thread.
func On(protocol string, port uint16) (list []Socket) {
	// These are columns and values of files such as /proc/net/tcp.
	const (
		address   = 1
		state     = 3
		inode     = 9
		listening = "0A"
	)
	suffix := fmt.Sprintf(":%04X", port)

	for _, file := range []string{protocol, protocol + "6"} {
		text, _ := os.ReadFile("/proc/thread-self/net/" + file) // IPv6 may be disabled
		for line := range strings.Lines(string(text)) {
			columns := strings.Fields(line)
			if len(columns) <= inode {
				continue
			}
			if protocol == "tcp" && columns[state] != listening {
				continue
			}

			if addr, found := strings.CutSuffix(columns[address], suffix); found {
				list = append(list, Socket{Addr: parseAddr(addr), inode: columns[inode]})
			}
		}
	}
	return list
}

// parseAddr parses an address that the kernel has printed as 32-bit words in the host's byte order.
func parseAddr(text string) netip.Addr {
	raw, _ := hex.DecodeString(text) // an invalid address becomes the zero Addr
	for word := raw; len(word) >= 4; word = word[4:] {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}

	addr, _ := netip.AddrFromSlice(raw)
	return addr.Unmap()
}

// Processes returns the processes that have the socket open. It cannot see the sockets of the kernel, or
// processes outside its PID namespace.
func (s Socket) Processes() (list []Process) {
	files, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	for _, file := range files {
		if target, err := os.Readlink(file); err != nil || target != "socket:["+s.inode+"]" {
			continue
		}

		pid, _ := strconv.Atoi(strings.Split(file, "/")[2])
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		list = append(list, Process{Program: strings.TrimSpace(string(name)), PID: pid})
	}
	return list
}

// Process is a running program.
type Process struct {
	Program string
	PID     int
}

// HasOpen reports whether the process has a file open, possibly under another path.
func (p Process) HasOpen(path string) bool {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.PID)) // the pattern is valid
	return slices.ContainsFunc(files, func(file string) bool { return SameFile(file, path) })
}

// An InUseError names the process that holds a port. It is zero if the process is unknown.
type InUseError Process

func (e InUseError) Error() string {
	if e.PID == 0 {
		return "in use by another program or a tunnel device"
	}
	return fmt.Sprintf("in use by %s (process %d)", e.Program, e.PID)
}

// InUse returns the error for a port that could not be bound because it is in use.
func InUse(protocol string, port uint16) InUseError {
	for _, socket := range On(protocol, port) {
		if holders := socket.Processes(); len(holders) > 0 {
			return InUseError(holders[0])
		}
	}
	return InUseError{}
}
