package proxy

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	idleTime = 90 * time.Second
	// lingerTime is the time for which a client may close its side after Docker has closed the connection.
	lingerTime = 30 * time.Second
)

// streams are the requests whose answer may turn the connection into a stream without a header Upgrade.
var streams = regexp.MustCompile(`^(/v[0-9.]+)?/(containers/[^/]+/attach|exec/[^/]+/start)$`)

// hijacks reports whether the answer to a request may turn the connection into a stream in both directions.
func hijacks(r *http.Request) bool {
	return r.Header.Get("Upgrade") != "" || r.Method == http.MethodPost && streams.MatchString(r.URL.Path)
}

// rawTypes are the content types of such streams. Docker uses them with status 200 if the client asked for no upgrade.
var rawTypes = []string{"application/vnd.docker.raw-stream", "application/vnd.docker.multiplexed-stream"}

// tunnel sends a request on a connection of its own. If Docker turns that into a stream, it connects both sides.
func (p *Proxy) tunnel(w http.ResponseWriter, r *http.Request) {
	docker, err := p.API.Dialer()(r.Context())
	if err != nil {
		failPass(w, r, err)
		return
	}
	defer docker.Close()
	defer context.AfterFunc(p.streams, func() { _ = docker.Close() })() // Docker may answer late, as to /events or /containers/ID/wait
	in := bufio.NewReader(docker)
	out := r.Clone(r.Context())
	out.URL.Scheme, out.URL.Host = "", ""
	var answer *http.Response
	if err = out.Write(docker); err == nil {
		answer, err = http.ReadResponse(in, r)
	}
	if err != nil {
		failPass(w, r, err)
		return
	}
	if answer.StatusCode != http.StatusSwitchingProtocols && !slices.Contains(rawTypes, answer.Header.Get("Content-Type")) {
		defer context.AfterFunc(r.Context(), func() { _ = docker.Close() })()
		defer answer.Body.Close()
		maps.Copy(w.Header(), answer.Header)
		w.WriteHeader(answer.StatusCode)
		if _, err := io.Copy(flusher{w}, answer.Body); err != nil {
			panic(http.ErrAbortHandler) // otherwise the server would end a truncated body like a complete body
		}
		return
	}
	user, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		fail(w, http.StatusInternalServerError, err.Error())
		return
	}
	defer user.Close()
	defer context.AfterFunc(p.streams, func() { _ = user.Close() })()
	_ = user.SetDeadline(time.Time{}) // those of the server
	// The buffer keeps the first write error until Flush.
	fmt.Fprintf(buffered, "HTTP/1.1 %s\r\n", answer.Status)
	_ = answer.Header.Write(buffered)
	fmt.Fprint(buffered, "\r\n")
	if buffered.Flush() == nil {
		join(user, buffered.Reader, docker, in)
	}
}

// flusher sends at once what is written, such as the events of Docker.
type flusher struct{ http.ResponseWriter }

func (f flusher) Write(b []byte) (int, error) {
	n, err := f.ResponseWriter.Write(b)
	return n, cmp.Or(err, http.NewResponseController(f.ResponseWriter).Flush())
}

// join copies both directions. Each side may close its direction first: the standard input of a container may end long before its
// output.
func join(user net.Conn, fromUser io.Reader, docker net.Conn, fromDocker io.Reader) {
	var input sync.WaitGroup
	defer input.Wait()
	input.Go(func() { pass(docker, user, fromUser) })
	pass(user, docker, fromDocker)
	_ = user.SetReadDeadline(time.Now().Add(lingerTime))
}

// pass copies one direction, and passes on how it has ended. The reader has the data of the connection from.
// Only TCP has resets. A Unix socket reports the same error if the other end exits with unread input.
func pass(to, from net.Conn, data io.Reader) {
	source := &recordingReader{Reader: data}
	_, _ = io.Copy(to, source) // after a failed write, the other direction may still have data
	if _, isTCP := transport(from).(*net.TCPConn); !isTCP || !errors.Is(source.err, syscall.ECONNRESET) {
		closeWrite(to)
		return
	}
	if tcp, ok := transport(to).(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = transport(to).Close()
}

// transport returns the connection below TLS, which can be closed without announcing an orderly end.
func transport(c net.Conn) net.Conn {
	if secure, ok := c.(*tls.Conn); ok {
		return secure.NetConn()
	}
	return c
}

// recordingReader remembers the error of the last read.
type recordingReader struct {
	io.Reader
	err error
}

func (r *recordingReader) Read(b []byte) (n int, err error) {
	n, r.err = r.Reader.Read(b)
	return n, r.err
}

func closeWrite(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
		return
	}
	_ = c.Close()
}
