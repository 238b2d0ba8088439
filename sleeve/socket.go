package sleeve

import (
	"net/netip"
	"os"

	"github.com/overweave/overweave/sleeve/internal/udp"
)

var (
	_ ClassConn   = (*Socket)(nil)
	_ PunchConn   = (*Socket)(nil)
	_ offloadConn = (*Socket)(nil)
)

// offloadConn is a Socket, or a Conn that embeds a Socket.
type offloadConn interface{ Offloads() map[string]string }

// Socket is the UDP socket of an overlay. It implements [ClassConn] and [PunchConn].
//
// On Linux it has one receive queue per CPU, between 2 and 8, and the kernel distributes peers
// among them. It uses segmentation and receive offload (UDP_SEGMENT, UDP_GRO) if the kernel
// supports them. When datagrams arrive faster than an [Overlay] can forward their frames, it lets
// small flows pass bulk flows; it cannot do that with any other Conn.
//
// On other systems it has one queue and no offloads, and assumes a path MTU of 1500.
type Socket struct{ socket *udp.Socket }

// Listen opens a Socket. The port is usually the mesh's TCP port; port 0 selects a free port. If
// addr has no IP address or the address [::], the socket listens on all IPv4 and IPv6 addresses, or
// on all IPv4 addresses if the kernel has no IPv6. (This differs from mesh.Config.Listen, where the
// zero AddrPort disables listening.) The error wraps [syscall.EADDRINUSE] if the port is in use.
func Listen(addr netip.AddrPort) (*Socket, error) {
	s, err := udp.Listen(addr)
	if err != nil {
		return nil, err
	}
	return &Socket{s}, nil
}

// FileSocket returns the Socket whose files [Socket.Files] has returned, usually in an earlier
// process. It duplicates the files, so the caller must still close them. It works only on Linux.
func FileSocket(files []*os.File) (*Socket, error) {
	s, err := udp.FileSocket(files)
	if err != nil {
		return nil, err
	}
	return &Socket{s}, nil
}

// Files returns duplicates of the socket's descriptors, for [FileSocket]. While the files are open,
// the port stays bound and the kernel queues its datagrams, even after Close. It works only on Linux.
func (s *Socket) Files() ([]*os.File, error) { return s.socket.Files() }

// Queues implements [Conn].
func (s *Socket) Queues() int { return s.socket.Queues() }

// ReadBatch implements [Conn].
func (s *Socket) ReadBatch(queue int, msgs []Message) (int, error) {
	return s.socket.ReadBatch(queue, msgs)
}

// WriteBatch implements [Conn].
func (s *Socket) WriteBatch(msgs []Message) (int, error) {
	return s.socket.WriteBatch(msgs)
}

// PathMTU implements [Conn].
func (s *Socket) PathMTU(remote netip.Addr) (int, error) { return s.socket.PathMTU(remote) }

// LocalAddr implements [Conn].
func (s *Socket) LocalAddr() netip.AddrPort { return s.socket.LocalAddr() }

// ReadsClass implements [ClassConn].
func (s *Socket) ReadsClass() bool { return s.socket.ReadsClass() }

// WriteTTL implements [PunchConn]. It works only on Linux.
func (s *Socket) WriteTTL(m Message, ttl int) error { return s.socket.WriteTTL(m, ttl) }

// OpenSpare implements [PunchConn].
func (s *Socket) OpenSpare() (Conn, error) {
	spare, err := s.socket.OpenSpare()
	if err != nil {
		return nil, err
	}
	return &Socket{spare}, nil
}

// Offloads maps each socket offload to "in use" or to the reason why it is not.
func (s *Socket) Offloads() map[string]string { return s.socket.Offloads() }

// Close implements [Conn].
func (s *Socket) Close() error { return s.socket.Close() }
