package main

import (
	"errors"
	"fmt"
	"io"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// burstPackets fit into every queue on the path, so no packet is lost.
	burstPackets = 32
	streamChunk  = 128 << 10
	// stallTimeout is far longer than a retransmission takes.
	stallTimeout = 5 * time.Second
)

var errStalled = errors.New("the traffic has stalled")

// A countedLoad is one column of the table of instructions.
type countedLoad struct {
	name, title string
	socketType  int
	unitBytes   int // the payload of one unit, such as a packet, from the first container to the second

	// step carries some traffic, and returns the number of units once all of them have arrived.
	step func(*conversation) (units int, err error)
}

func countedLoads() []countedLoad {
	return []countedLoad{
		{"byte", "TCP byte", unix.SOCK_STREAM, 1, (*conversation).stream},
		{"packet", "Small packet", unix.SOCK_DGRAM, packetPayload, (*conversation).burst},
		{"trip", "Round trip", unix.SOCK_STREAM, 1, (*conversation).roundTrip},
	}
}

func countedFigures() (figures []figure) {
	for _, load := range countedLoads() {
		figures = append(figures, figure{name: load.name, unit: "instructions", smaller: true})
	}
	return figures
}

// A conversation is a pair of connected sockets, one in each container.
//
// One goroutine serves both ends with raw system calls. The kernel delivers a packet before the
// sender's call returns, so the goroutine seldom waits, and the counts depend neither on Go's poller
// nor on the decisions of a scheduler.
type conversation struct {
	group          // closes the sockets
	client, server int
	patience       time.Duration // how long to wait for a socket
	buffer         [streamChunk]byte
}

// open connects the first container to the second. The caller must close c, even after an error.
func (c *conversation) open(p *pair, socketType int) error {
	var fds [2]int
	for i, container := range p.containers {
		err := container.Do(func() (err error) {
			fds[i], err = unix.Socket(unix.AF_INET, socketType|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
			return err
		})
		if err != nil {
			return err
		}
		c.add(func() error { return unix.Close(fds[i]) })
	}
	c.client = fds[0]
	c.server = fds[1]

	if err := unix.Bind(c.server, &unix.SockaddrInet4{Addr: p.addrs[1].As4()}); err != nil {
		return err
	}
	addr, err := unix.Getsockname(c.server)
	if err != nil {
		return err
	}

	if socketType == unix.SOCK_DGRAM {
		return unix.Connect(c.client, addr)
	}
	return c.handshake(addr)
}

// handshake opens a TCP connection, and replaces the server's listening socket with its end of it.
func (c *conversation) handshake(addr unix.Sockaddr) error {
	if err := unix.Listen(c.server, 1); err != nil {
		return err
	}

	// Otherwise the last segment of a chunk could wait for a delayed acknowledgement.
	if err := unix.SetsockoptInt(c.client, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
		return err
	}
	if err := unix.Connect(c.client, addr); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return err
	}
	if err := c.await(c.server, unix.POLLIN); err != nil {
		return err
	}

	accepted, _, err := unix.Accept4(c.server, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
	if err != nil {
		return err
	}
	c.add(func() error { return unix.Close(accepted) })
	c.server = accepted
	return nil
}

// stream carries as many bytes as the client's socket takes at once.
func (c *conversation) stream() (bytes int, err error) {
	bytes, err = c.send(c.client, streamChunk)
	if err != nil {
		return 0, err
	}
	return bytes, c.receive(c.server, bytes)
}

// burst carries small datagrams.
func (c *conversation) burst() (packets int, err error) {
	for range burstPackets {
		if _, err := c.send(c.client, packetPayload); err != nil {
			return 0, err
		}
	}
	return burstPackets, c.receive(c.server, burstPackets*packetPayload)
}

// roundTrip carries one byte in each direction.
func (c *conversation) roundTrip() (trips int, err error) {
	if _, err := c.send(c.client, 1); err != nil {
		return 0, err
	}
	if err := c.receive(c.server, 1); err != nil {
		return 0, err
	}

	if _, err := c.send(c.server, 1); err != nil {
		return 0, err
	}
	return 1, c.receive(c.client, 1)
}

// send writes up to size bytes.
func (c *conversation) send(fd, size int) (int, error) {
	return c.transfer(unix.SYS_WRITE, unix.POLLOUT, fd, size)
}

// receive reads until size bytes have arrived.
func (c *conversation) receive(fd, size int) error {
	for size > 0 {
		n, err := c.transfer(unix.SYS_READ, unix.POLLIN, fd, len(c.buffer))
		if err != nil {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		size -= n
	}
	return nil
}

// transfer reads or writes once, and waits for the event if the socket is not ready.
func (c *conversation) transfer(call uintptr, event int16, fd, size int) (int, error) {
	for {
		n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&c.buffer)), uintptr(size))
		if errno == 0 {
			return int(n), nil
		}
		if errno != unix.EAGAIN {
			return 0, errno
		}

		if err := c.await(fd, event); err != nil {
			return 0, err
		}
	}
}

func (c *conversation) await(fd int, event int16) error {
	// The kernel updates the timeout, so a signal does not prolong the wait.
	timeout := unix.NsecToTimespec(c.patience.Nanoseconds())
	for {
		ready, err := unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: event}}, &timeout, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return err
		case ready == 0:
			return fmt.Errorf("%w for %s", errStalled, c.patience)
		default:
			return nil
		}
	}
}
