package listeners

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// errClosed is the error for a connection whose addresses no longer identify its client.
var errClosed = errors.New("the client has closed its socket")

// ClientUID returns the user who created the socket at the other end of an accepted connection. It
// fails unless that socket is in the caller's network namespace, and may fail if it has been closed.
//
// The kernel translates the ID into the caller's user namespace. The root of a user namespace that an
// ordinary user has created therefore appears as that user.
func ClientUID(conn *net.TCPConn) (uint32, error) {
	server := conn.LocalAddr().(*net.TCPAddr).AddrPort()
	client := conn.RemoteAddr().(*net.TCPAddr).AddrPort()

	theirs, err := findSocket(client, server)
	if err != nil {
		return 0, err
	}

	// If no connected socket has the addresses, the kernel returns any listener on the client's port.
	// A client that has only shut down its sending side is in one of the FIN_WAIT states.
	connected := theirs.State == stateEstablished || theirs.State == stateFinWait1 || theirs.State == stateFinWait2

	// A closed socket has no inode. Newer kernels know its user until its FIN is acknowledged, and then report user 0.
	forgotten := theirs.Inode == 0 && theirs.UID == 0
	if !connected || forgotten {
		return 0, errClosed
	}

	// After a reset, the client's request is still readable, and another user may connect from the
	// same port. That cannot have happened yet if our socket still has the addresses.
	ours, err := findSocket(server, client)
	if err != nil {
		return 0, err
	}
	inode, err := inodeOf(conn)
	if err != nil {
		return 0, err
	}
	if ours.Inode != inode {
		return 0, errClosed
	}

	return theirs.UID, nil
}

// TCP states, as in the kernel's tcp_states.h.
const (
	stateEstablished = 1
	stateFinWait1    = 4
	stateFinWait2    = 5
)

// diagID is struct inet_diag_sockid. Its ports and addresses are in network byte order.
type diagID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                [2]uint32
}

// diagRequest is struct inet_diag_req_v2.
type diagRequest struct {
	Family, Protocol, _, _ uint8
	States                 uint32
	ID                     diagID
}

// diagMessage is struct inet_diag_msg.
type diagMessage struct {
	_, State, _, _ uint8
	_              diagID
	_              [3]uint32
	UID, Inode     uint32
}

// findSocket looks up the TCP socket with the given addresses. It does not use netlink.SocketGet,
// which requests a dump. The kernel filters a dump only by ports, so a user could borrow the identity
// of a connection of root by binding the same port on another loopback address.
func findSocket(local, remote netip.AddrPort) (socket diagMessage, err error) {
	// A lookup for IPv4 also finds the IPv6 sockets that use IPv4-mapped addresses.
	query := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP}
	if local.Addr().Unmap().Is4() {
		query.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(query.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(query.ID.RemotePort[:], remote.Port())
	copy(query.ID.Local[:], local.Addr().Unmap().AsSlice())
	copy(query.ID.Remote[:], remote.Addr().Unmap().AsSlice())
	query.ID.Cookie = [2]uint32{nl.TCPDIAG_NOCOOKIE, nl.TCPDIAG_NOCOOKIE}

	request := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, 0)
	if request.RawData, err = binary.Append(nil, binary.NativeEndian, query); err != nil {
		return socket, err
	}

	messages, err := request.Execute(unix.NETLINK_SOCK_DIAG, nl.SOCK_DIAG_BY_FAMILY)
	switch {
	case errors.Is(err, unix.ENOENT):
		return socket, fmt.Errorf("no socket of this network namespace connects from %s to %s, or the kernel lacks the module tcp_diag", local, remote)
	case err != nil:
		return socket, fmt.Errorf("look up socket %s with sock_diag: %w", local, err)
	case len(messages) != 1:
		return socket, fmt.Errorf("look up socket %s with sock_diag: got %d responses", local, len(messages))
	}

	_, err = binary.Decode(messages[0], binary.NativeEndian, &socket)
	return socket, err
}

// inodeOf returns the inode number of a socket, in the 32 bits that sock_diag reports.
func inodeOf(conn *net.TCPConn) (uint32, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}

	var stat unix.Stat_t
	closed := raw.Control(func(fd uintptr) { err = unix.Fstat(int(fd), &stat) })
	return uint32(stat.Ino), errors.Join(closed, err)
}
