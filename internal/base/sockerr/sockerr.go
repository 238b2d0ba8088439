// Package sockerr makes the errors of sockets comparable on all systems. On Windows, constants such as
// [syscall.ECONNRESET] are values that Go has invented, and sockets never return them.
package sockerr

import (
	"errors"
	"runtime"
	"syscall"
)

// Portable returns an error with the text of err that also matches the corresponding POSIX error number in
// [errors.Is]. Except on Windows, it returns err.
func Portable(err error) error {
	if runtime.GOOS != "windows" {
		return err
	}
	return fromWindows(err)
}

// windowsErrors maps the error numbers of Windows. Overlapped I/O reports some failures with a Win32 number
// instead of a Winsock number.
var windowsErrors = map[syscall.Errno]syscall.Errno{
	64:    syscall.ECONNRESET,   // ERROR_NETNAME_DELETED
	121:   syscall.ETIMEDOUT,    // ERROR_SEM_TIMEOUT
	1225:  syscall.ECONNREFUSED, // ERROR_CONNECTION_REFUSED
	1231:  syscall.ENETUNREACH,  // ERROR_NETWORK_UNREACHABLE
	1232:  syscall.EHOSTUNREACH, // ERROR_HOST_UNREACHABLE
	10022: syscall.EINVAL,       // WSAEINVAL
	10040: syscall.EMSGSIZE,     // WSAEMSGSIZE
	10048: syscall.EADDRINUSE,   // WSAEADDRINUSE
	10051: syscall.ENETUNREACH,  // WSAENETUNREACH
	10053: syscall.EPIPE,        // WSAECONNABORTED, which a write gets after the other end has closed
	10054: syscall.ECONNRESET,   // WSAECONNRESET
	10058: syscall.EPIPE,        // WSAESHUTDOWN
	10060: syscall.ETIMEDOUT,    // WSAETIMEDOUT
	10061: syscall.ECONNREFUSED, // WSAECONNREFUSED
	10065: syscall.EHOSTUNREACH, // WSAEHOSTUNREACH
}

func fromWindows(err error) error {
	if err == nil {
		return nil
	}
	return windowsError{err}
}

type windowsError struct{ error }

func (e windowsError) Unwrap() error { return e.error }

// Is searches the whole tree of the error, which may join the errors of several addresses.
func (e windowsError) Is(target error) bool {
	for number, posix := range windowsErrors {
		if target == posix && errors.Is(e.error, number) {
			return true
		}
	}
	return false
}
