// Package fdkeeper lets a helper process keep one file open while the daemon restarts, as systemd's file
// descriptor store does for a service.
//
// The daemon upgrades an HTTP connection on the helper's Unix socket. The response carries the file that the
// helper has, if any. The daemon may then send a file, which the helper keeps until some time after the
// connection has ended.
package fdkeeper

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

const (
	path     = "/kept-file"
	request  = "GET " + path + " HTTP/1.1\r\nHost: weaver\r\nConnection: Upgrade\r\nUpgrade: fdkeeper\r\n\r\n"
	response = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: fdkeeper\r\n\r\n"

	// keepTime is how long a file is kept for a daemon that does not return. The file may hold sockets, which keep
	// the namespaces of containers alive. It is longer than the lease of a DNS relay.
	keepTime = 30 * time.Second
	// timeout limits the wait for a helper that is frozen.
	timeout = 2 * time.Second
)

// keeper is the helper's side.
type keeper struct {
	ctx      context.Context
	next     http.Handler
	keepTime time.Duration

	mu   sync.Mutex
	file *os.File // may be nil
}

// Handler serves [Fetch] and [Deposit] until ctx is canceled, and passes all other requests to next. The server
// must listen on a Unix socket to which only the daemon's user can connect.
func Handler(ctx context.Context, next http.Handler) http.Handler {
	return &keeper{ctx: ctx, next: next, keepTime: keepTime}
}

func (k *keeper) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != path {
		k.next.ServeHTTP(w, r)
		return
	}
	hijacked, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer hijacked.Close()
	defer context.AfterFunc(k.ctx, func() { _ = hijacked.Close() })()
	conn, ok := hijacked.(*net.UnixConn)
	if !ok || k.offer(conn) != nil {
		return
	}
	_, file, _ := receive(conn)
	if file == nil {
		return
	}
	k.replace(file)
	_, _ = io.Copy(io.Discard, conn) // until the daemon exits
	time.AfterFunc(k.keepTime, func() { k.forget(file) })
}

func (k *keeper) offer(conn *net.UnixConn) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return send(conn, response, k.file) // a new connection has room, so this does not block
}

func (k *keeper) replace(file *os.File) {
	k.mu.Lock()
	defer k.mu.Unlock()
	closeFile(k.file)
	k.file = file
}

// forget closes a file, unless it has been replaced.
func (k *keeper) forget(file *os.File) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.file == file {
		closeFile(file)
		k.file = nil
	}
}

func closeFile(file *os.File) {
	if file != nil {
		_ = file.Close() // it is a duplicate, so no data can be lost
	}
}

// Fetch returns a duplicate of the file that the helper at a socket keeps, or nil if it has no file. It
// fails if there is no helper, or if the helper cannot keep files.
func Fetch(socket string) (*os.File, error) {
	conn, file, err := connect(socket)
	if err != nil {
		return nil, err
	}
	_ = conn.Close()
	return file, nil
}

// Deposit gives a duplicate of a file to the helper at a socket. The helper keeps it until 30 seconds after
// the caller has closed the result or has exited.
func Deposit(socket string, file *os.File) (io.Closer, error) {
	conn, previous, err := connect(socket)
	if err != nil {
		return nil, err
	}
	closeFile(previous)
	if err := send(conn, "\n", file); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

func connect(socket string) (*net.UnixConn, *os.File, error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
	if err != nil {
		return nil, nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(timeout)) // fails only if closed
	_, err = io.WriteString(conn, request)
	if err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	text, file, err := receive(conn)
	if err == nil && !bytes.Equal(text, []byte(response)) {
		err = fmt.Errorf("the process at %s keeps no files", socket)
	}
	if err != nil {
		closeFile(file)
		return nil, nil, errors.Join(err, conn.Close())
	}
	return conn, file, nil
}
