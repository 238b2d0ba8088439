package udp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

const maxEndpoints = 8

// Socket is a UDP port that is shared by several kernel sockets, because the don't-fragment bit is
// a per-socket option. The first kernel socket sends datagrams without the bit, and the remaining
// sockets send datagrams with it. Each kernel socket is also a receive queue, and the kernel
// distributes remote addresses among the queues. There is one socket per CPU, but at least 2 and at
// most 8.
//
// Other processes of the same user can share the port only by setting SO_REUSEPORT. The first
// endpoint binds without that option, so a second Listen on the same port fails.
type Socket struct {
	local     netip.AddrPort
	endpoints []*endpoint
	pathMTU   pathMTUSocket
	writers   sync.Pool // of *batchWriter
}

// Listen opens a Socket. If addr has no IP address or the address [::], it listens on both IPv4 and
// IPv6 where the system supports them.
func Listen(addr netip.AddrPort) (*Socket, error) {
	s, err := listen(addr)

	// Package net checks for IPv6 only once, so it misses a seccomp filter that was installed later.
	if isDualStack(addr.Addr()) && errors.Is(err, unix.EAFNOSUPPORT) {
		s, err = listen(netip.AddrPortFrom(netip.IPv4Unspecified(), addr.Port()))
	}
	if err != nil {
		return nil, fmt.Errorf("sleeve: listen on %s: %w", addr, err)
	}
	return s, nil
}

func newSocket() *Socket {
	s := &Socket{}
	s.writers.New = func() any { return newBatchWriter() }
	return s
}

func listen(addr netip.AddrPort) (_ *Socket, err error) {
	if !addr.Addr().IsValid() {
		addr = netip.AddrPortFrom(netip.IPv6Unspecified(), addr.Port())
	}
	addr = netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port())
	s := newSocket()
	defer func() {
		if err != nil {
			_ = s.Close()
		}
	}()
	first, err := openEndpoint(addr, unix.IP_PMTUDISC_DONT, false)
	if err != nil {
		return nil, err
	}
	s.endpoints = append(s.endpoints, first)
	s.local = first.local(addr.Addr())
	for range min(max(runtime.GOMAXPROCS(0), 2), maxEndpoints) - 1 {
		e, err := openEndpoint(s.local, unix.IP_PMTUDISC_DO, true)
		if err != nil {
			return nil, err
		}
		s.endpoints = append(s.endpoints, e)
	}
	return s, s.pathMTU.init(first.v6)
}

// Queues returns the number of receive queues.
func (s *Socket) Queues() int { return len(s.endpoints) }

// ReadBatch waits for messages in a queue and returns their number.
func (s *Socket) ReadBatch(queue int, msgs []Message) (int, error) { return s.read(queue, msgs, true) }

// PollBatch is like ReadBatch, but returns 0 instead of waiting.
func (s *Socket) PollBatch(queue int, msgs []Message) (int, error) { return s.read(queue, msgs, false) }

func (s *Socket) read(queue int, msgs []Message, wait bool) (int, error) {
	e := s.endpoints[queue]
	n, err := e.reader.read(e.raw, msgs, wait)
	if err != nil {
		return 0, fmt.Errorf("sleeve: read: %w", err)
	}
	return n, nil
}

// WriteBatch sends messages from the start of msgs and returns their number. One call sends only messages with the same
// DontFragment.
func (s *Socket) WriteBatch(msgs []Message) (int, error) {
	if len(msgs) == 0 {
		return 0, nil
	}
	e, run := s.endpoints[0], 1
	if msgs[0].DontFragment {
		e = s.forRemote(msgs[0].Remote.Addr())
	}
	for run < len(msgs) && msgs[run].DontFragment == msgs[0].DontFragment {
		run++
	}
	w := s.writers.Get().(*batchWriter)
	n, err := w.write(e, msgs[:run])
	s.writers.Put(w)
	if err != nil {
		return n, fmt.Errorf("sleeve: write: %w", err)
	}
	return n, nil
}

// forRemote returns the endpoint that sends datagrams with the don't-fragment bit to remote.
func (s *Socket) forRemote(remote netip.Addr) *endpoint {
	if len(s.endpoints) == 1 {
		return s.endpoints[0]
	}
	b := remote.As16()
	return s.endpoints[1+int(b[len(b)-1])%(len(s.endpoints)-1)]
}

// PathMTU returns the kernel's current path MTU to a remote address.
func (s *Socket) PathMTU(remote netip.Addr) (int, error) {
	mtu, err := s.pathMTU.query(remote.Unmap())
	if err != nil {
		return 0, fmt.Errorf("sleeve: path MTU to %s: %w", remote, err)
	}
	return mtu, nil
}

// LocalAddr returns the address and port of the socket.
func (s *Socket) LocalAddr() netip.AddrPort { return s.local }

// ReadsClass reports whether ReadBatch sets the traffic class.
func (s *Socket) ReadsClass() bool { return s.endpoints[0].classErr == nil }

// Segments reports whether the socket uses UDP segmentation offload (GSO), which passes consecutive
// datagrams to the kernel as one message.
func (s *Socket) Segments() bool { return s.endpoints[0].gsoErr == nil }

// SendSingly disables segmentation offload to a remote address for noGSOTime.
func (s *Socket) SendSingly(remote netip.Addr) { s.forRemote(remote).noGSO.add(remote) }

// Offloads maps the name of each offload to "in use" or to the reason why it is not in use.
func (s *Socket) Offloads() map[string]string {
	state := func(err error) string {
		if err != nil {
			return "not in use: " + err.Error()
		}
		return "in use"
	}
	first := s.endpoints[0]
	gso := state(first.gsoErr)
	var without []netip.Addr
	for _, e := range s.endpoints {
		without = append(without, e.noGSO.list()...)
	}
	if len(without) > 0 {
		slices.SortFunc(without, netip.Addr.Compare)
		gso += fmt.Sprintf(", except to %v", without)
	}
	return map[string]string{
		"UDP_SEGMENT": gso, "UDP_GRO": state(first.groErr), "ECN": state(first.classErr),
		"receive_queues": fmt.Sprint(len(s.endpoints)),
	}
}

// Close closes all kernel sockets and unblocks pending calls. It is idempotent.
func (s *Socket) Close() error {
	for _, e := range s.endpoints {
		if err := e.conn.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("sleeve: close: %w", err)
		}
	}
	s.pathMTU.close()
	return nil
}
