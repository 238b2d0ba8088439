package httpapi

import (
	"context"
	"net"
	"os"
	"sync"
	"syscall"
)

// fileListener accepts connections on which clients can send a file.
type fileListener struct{ *net.UnixListener }

func (l fileListener) Accept() (net.Conn, error) {
	conn, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return &fileConn{UnixConn: conn}, nil
}

// fileConn is a connection that keeps the last file that the client has sent.
type fileConn struct {
	*net.UnixConn
	mu   sync.Mutex
	file *os.File
}

func (c *fileConn) Read(b []byte) (int, error) {
	rights := make([]byte, syscall.CmsgSpace(4)) // one descriptor; the kernel closes further ones
	n, received, _, _, err := c.ReadMsgUnix(b, rights)
	if received > 0 {
		c.keep(rights[:received])
	}
	return n, err
}

func (c *fileConn) keep(rights []byte) {
	messages, err := syscall.ParseSocketControlMessage(rights)
	if err != nil {
		return
	}
	for i := range messages {
		descriptors, _ := syscall.ParseUnixRights(&messages[i]) // other messages have none
		for _, fd := range descriptors {
			syscall.CloseOnExec(fd)
			c.replace(os.NewFile(uintptr(fd), "sent"))
		}
	}
}

func (c *fileConn) replace(f *os.File) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.file != nil {
		_ = c.file.Close()
	}
	c.file = f
}

func (c *fileConn) Close() error {
	c.replace(nil)
	return c.UnixConn.Close()
}

type connKey struct{}

// WithConn stores the connection in the context, where [SentFile] finds it. Use it as
// [net/http.Server.ConnContext].
func WithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// SentFile returns the file descriptor that the client passed on the request's connection, or nil if it
// passed none. The file stays open until the connection closes.
func SentFile(ctx context.Context) *os.File {
	c, ok := ctx.Value(connKey{}).(*fileConn)
	if !ok {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.file
}
