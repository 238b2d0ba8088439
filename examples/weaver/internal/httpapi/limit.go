package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const (
	// ReadTimeout is the time a client has to send the request header, and again to send the body.
	ReadTimeout = 10 * time.Second
	// writeTimeout applies to each write, so that streaming responses can last indefinitely.
	writeTimeout = 30 * time.Second
	idleTimeout  = 2 * time.Minute
	// maxHeader includes the URL, which carries the list of peers in POST /connect.
	maxHeader = 64 << 10
	// MaxBody is the size limit of a request body on a [LimitControl] server, in bytes. The largest request
	// is a password rotation, which takes 160 bytes for each host if the password has 32 to 63 bytes.
	MaxBody = 1 << 20
	// MaxBackupBody replaces MaxBody for POST /apply, which carries the backup of a whole cluster.
	MaxBackupBody = 16 << 20
	// maxTCPBody replaces MaxBody on a TCP port, where any local user can make the daemon buffer requests.
	maxTCPBody = 256 << 10
)

// LimitPublic limits a server that any host may reach and whose requests have no body.
func LimitPublic(s *http.Server) {
	limit(s, 32, maxHeader)
	s.Handler = bounded(s.Handler, 0)
}

// LimitControl limits a server for the commands and plugins on this host, which will serve l.
func LimitControl(s *http.Server, l net.Listener) {
	if l.Addr().Network() != "unix" {
		limit(s, 512, maxHeader)
		s.Handler = bounded(s.Handler, maxTCPBody)
		return
	}

	limit(s, 4096, maxHeader) // only the owner can connect, and every starting container needs a connection
	usual, large := bounded(s.Handler, MaxBody), bounded(s.Handler, MaxBackupBody)
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/apply" {
			large.ServeHTTP(w, r)
		} else {
			usual.ServeHTTP(w, r)
		}
	})
}

// limit sets the limits of all servers. By itself, net/http accepts any number of connections, and
// waits for a slow client forever.
func limit(s *http.Server, conns, header int) {
	s.ReadHeaderTimeout, s.IdleTimeout, s.MaxHeaderBytes = ReadTimeout, idleTimeout, header
	s.ConnState = (&connTable{max: conns, conns: map[net.Conn]*connInfo{}}).update
}

// bounded reads the whole request body before it calls h, and disconnects clients that stop reading
// the response.
func bounded(h http.Handler, maxBody int64) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := deadlineWriter{w, http.NewResponseController(w)}
		defer out.extend() // the server flushes after the handler returns
		if r.ContentLength != 0 {
			body, status, err := ReadBody(w, r, maxBody)
			if err != nil {
				http.Error(w, err.Error(), status)
				return
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
		}
		h.ServeHTTP(out, r)
	})
}

// ReadBody reads a request body of at most limit bytes within [ReadTimeout]. If it fails, it returns
// the status code for the response, and the server closes the connection after that response.
func ReadBody(w http.ResponseWriter, r *http.Request, limit int64) (body []byte, status int, err error) {
	control := http.NewResponseController(w)
	if r.ContentLength <= limit {
		_ = control.SetReadDeadline(time.Now().Add(ReadTimeout)) // only test recorders lack deadlines
		if body, err = io.ReadAll(http.MaxBytesReader(w, r.Body, limit)); err == nil {
			_ = control.SetReadDeadline(time.Time{})
			return body, http.StatusOK, nil
		}
	}
	// Without these two, the server would wait for the rest of the body.
	w.Header().Set("Connection", "close")
	_ = control.SetReadDeadline(time.Now())
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge || err == nil {
		return nil, http.StatusRequestEntityTooLarge, fmt.Errorf("request body too large: the limit is %d bytes", limit)
	}
	return nil, http.StatusBadRequest, fmt.Errorf("read request body: %w", err)
}

// A deadlineWriter renews the write deadline before every write.
type deadlineWriter struct {
	http.ResponseWriter
	control *http.ResponseController
}

func (w deadlineWriter) extend() { _ = w.control.SetWriteDeadline(time.Now().Add(writeTimeout)) }

func (w deadlineWriter) WriteHeader(status int) {
	w.extend()
	w.ResponseWriter.WriteHeader(status)
}

func (w deadlineWriter) Write(b []byte) (int, error) {
	w.extend()
	return w.ResponseWriter.Write(b)
}

func (w deadlineWriter) FlushError() error {
	w.extend()
	return w.control.Flush()
}

func (w deadlineWriter) Flush() { _ = w.FlushError() }

func (w deadlineWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
