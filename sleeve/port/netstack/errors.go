package netstack

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
)

// toError returns the error that a socket of the system would return.
func toError(err tcpip.Error) error {
	switch err.(type) {
	case nil:
		return nil
	case *tcpip.ErrConnectionRefused:
		return syscall.ECONNREFUSED
	case *tcpip.ErrConnectionReset:
		return syscall.ECONNRESET
	case *tcpip.ErrConnectionAborted, *tcpip.ErrAborted:
		return syscall.ECONNABORTED
	case *tcpip.ErrTimeout:
		return syscall.ETIMEDOUT
	case *tcpip.ErrHostUnreachable, *tcpip.ErrHostDown:
		return syscall.EHOSTUNREACH
	case *tcpip.ErrNetworkUnreachable:
		return syscall.ENETUNREACH
	case *tcpip.ErrPortInUse:
		return syscall.EADDRINUSE
	case *tcpip.ErrBadLocalAddress, *tcpip.ErrNoPortAvailable:
		return syscall.EADDRNOTAVAIL
	case *tcpip.ErrMessageTooLong:
		return syscall.EMSGSIZE
	case *tcpip.ErrClosedForReceive:
		return io.EOF
	case *tcpip.ErrClosedForSend:
		return syscall.EPIPE
	case *tcpip.ErrNotConnected:
		return syscall.ENOTCONN
	case *tcpip.ErrDestinationRequired:
		return syscall.EDESTADDRREQ
	case *tcpip.ErrBroadcastDisabled:
		return syscall.EACCES
	case *tcpip.ErrNoBufferSpace:
		return syscall.ENOBUFS
	case *tcpip.ErrInvalidEndpointState:
		return syscall.EINVAL
	}
	return errors.New(err.String())
}

// noRouteError is ENETUNREACH, which Linux returns for a destination without a route. It also matches
// EHOSTUNREACH, which the pinned revision of gVisor returns instead.
type noRouteError struct{}

func (noRouteError) Error() string        { return syscall.ENETUNREACH.Error() }
func (noRouteError) Unwrap() error        { return syscall.ENETUNREACH }
func (noRouteError) Is(target error) bool { return target == syscall.EHOSTUNREACH }

// routeError converts the error of a call that looks up a route without waiting for the network.
func routeError(err error) error {
	if err == syscall.EHOSTUNREACH || err == syscall.ENETUNREACH {
		return noRouteError{}
	}
	return err
}

// callError adds the name of the equivalent system call to an errno, as package net does. It returns
// other errors unchanged.
func callError(call string, err error) error {
	switch err.(type) {
	case syscall.Errno, noRouteError:
		return os.NewSyscallError(call, err)
	}
	return err
}

// opError adds the operation and the addresses to an error, as package net does.
func opError(op, network string, source, addr net.Addr, err error) error {
	return &net.OpError{Op: op, Net: network, Source: source, Addr: addr, Err: err}
}
