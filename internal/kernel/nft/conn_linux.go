package nft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

const (
	// A transaction or a reading fails if this many checks in a row find it waiting for a response.
	maxIdleChecks = 10
	checkInterval = time.Second
	// bufferSize is enough for the largest transaction, which must be sent as one datagram, and for its
	// acknowledgements. The kernel uses the memory only while messages are queued.
	bufferSize = 64 << 20
)

// ErrMissing means that the kernel has no nftables at all. It wraps [errors.ErrUnsupported].
var ErrMissing error = missingError{}

type missingError struct{}

func (missingError) Error() string { return "this kernel has no nftables" }
func (missingError) Unwrap() error { return errors.ErrUnsupported }

// conn is a connection to nftables that opens on demand.
type conn struct {
	netns  int
	nft    *nftables.Conn // nil while closed
	socket *netlink.Conn
	port   atomic.Uint32 // the socket's netlink port ID, or 0 while closed
}

// Do calls f with a connection whose reads cannot hang, and then commits the changes that f has queued
// in one transaction. netns is a file descriptor for the network namespace, or 0 for the calling
// thread's namespace. The error is [ErrMissing] if the kernel has no nftables.
func Do(netns int, f func(*nftables.Conn) error) error {
	c := conn{netns: netns}
	defer c.close()
	return c.do(f)
}

func (c *conn) do(f func(*nftables.Conn) error) (err error) {
	if c.nft == nil {
		err = c.open()
	}
	if err == nil {
		err = interruptIfIdle(c.socket, checkInterval, func() error {
			if err := f(c.nft); err != nil {
				return err
			}
			return c.nft.Flush()
		})
	}
	if err != nil {
		c.close() // responses may be left unread
	}
	return err
}

// interruptIfIdle calls f, and closes the socket if f waits for a response that does not come.
// [exchange] may do that, because the kernel can reject a batch without acknowledging its requests.
//
// A plain deadline would also fail transactions that the kernel has committed: sending one waits for those of
// other programs, and this process may stall before it reads the responses.
func interruptIfIdle(socket *netlink.Conn, interval time.Duration, f func() error) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	interrupted := false
	var watchdog sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	watchdog.Go(func() {
		for idle := 0; idle < maxIdleChecks; {
			if backoff.Sleep(ctx, interval) != nil {
				return
			}
			_ = raw.Write(func(fd uintptr) bool { // runs after a send that is in progress
				idle++
				if queued, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0); queued > 0 {
					idle = 0
				}
				return true
			})
		}

		// With a read deadline instead, the library would retry forever while a late response is queued.
		_ = socket.Close()
		interrupted = true
	})

	err = f()
	cancel()
	watchdog.Wait()

	if interrupted {
		return fmt.Errorf("nftables request: %w", os.ErrDeadlineExceeded)
	}
	return err
}

// hasNFTables is set once nftables has answered a request. The answer applies to all namespaces, which saves
// a request for each socket when a service is written into every container of a host.
var hasNFTables atomic.Bool

// open opens the socket, and makes sure that nftables is behind it. A kernel without nftables has no
// netfilter sockets at all, or it rejects every request with an error that does not name the cause.
func (c *conn) open() (err error) {
	c.nft, err = nftables.New(nftables.AsLasting(), nftables.WithNetNSFd(c.netns), nftables.WithSockOptions(c.configure))
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return ErrMissing
	}
	if err != nil {
		return err
	}

	if hasNFTables.Load() {
		return nil
	}

	// The caller's own request reports other errors, such as a lack of privileges.
	_, err = c.generation()
	if errors.Is(err, unix.EINVAL) {
		return ErrMissing
	}
	if err == nil {
		hasNFTables.Store(true)
	}
	return nil
}

func (c *conn) configure(socket *netlink.Conn) error {
	c.socket = socket
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	err = raw.Control(func(fd uintptr) {
		addr, _ := unix.Getsockname(int(fd)) // without the port, our own changes only cause needless checks
		if addr, ok := addr.(*unix.SockaddrNetlink); ok {
			c.port.Store(addr.Pid)
		}
	})
	return errors.Join(err, socket.SetReadBuffer(bufferSize), socket.SetWriteBuffer(bufferSize))
}

func (c *conn) close() {
	c.port.Store(0)
	if c.socket != nil {
		_ = c.socket.Close()
	}
	c.nft, c.socket = nil, nil
}

func text(kind uint16, s string) []byte { return nlmsg.Attr(kind, []byte(s), []byte{0}) }
func number(kind uint16, n uint32) []byte {
	return nlmsg.Attr(kind, binary.BigEndian.AppendUint32(nil, n))
}
