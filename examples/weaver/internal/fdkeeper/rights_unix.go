//go:build unix

package fdkeeper

import (
	"errors"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// send sends a message with a file, which may be nil.
func send(conn *net.UnixConn, text string, file *os.File) error {
	if file == nil {
		_, err := conn.Write([]byte(text))
		return err
	}
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { _, _, err = conn.WriteMsgUnix([]byte(text), unix.UnixRights(int(fd)), nil) })
	return errors.Join(closed, err)
}

// receive returns a message and its first file, which may be nil.
func receive(conn *net.UnixConn) (text []byte, file *os.File, err error) {
	text, control := make([]byte, len(response)), make([]byte, unix.CmsgSpace(4))
	n, controlLen, _, _, err := conn.ReadMsgUnix(text, control)
	if err != nil {
		return nil, nil, err
	}
	messages, _ := unix.ParseSocketControlMessage(control[:controlLen]) // the kernel has written them
	for _, m := range messages {
		fds, _ := unix.ParseUnixRights(&m)
		for _, fd := range fds {
			if file == nil {
				file = os.NewFile(uintptr(fd), "kept file")
			} else {
				_ = unix.Close(fd)
			}
		}
	}
	return text[:n], file, nil
}
