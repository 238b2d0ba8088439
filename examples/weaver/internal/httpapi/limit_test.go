package httpapi

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// pipeListener is a listener in memory, so that synctest controls the timeouts.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

type clientConn struct {
	net.Conn
	from byte
}

func (c clientConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, c.from)} }

// send connects from an address, and sends text in the background.
func (l pipeListener) send(t *testing.T, from byte, text string) net.Conn {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	l <- clientConn{server, from}
	go io.WriteString(client, text)
	synctest.Wait()
	return client
}

func serveLimited(t *testing.T, public bool, h http.HandlerFunc) pipeListener {
	l, s := make(pipeListener), &http.Server{Handler: h}
	if public {
		LimitPublic(s)
	} else {
		LimitControl(s, l)
	}
	go s.Serve(l)
	t.Cleanup(func() {
		s.Close()
		time.Sleep(time.Second) // the server lingers before it closes a rejected connection
	})
	return l
}

const get, post = "GET / HTTP/1.1\r\nHost: a\r\n", "POST / HTTP/1.1\r\nHost: a\r\n"

func TestRequests(t *testing.T) {
	for name, tt := range map[string]struct {
		request, want string
		closedAfter   time.Duration
	}{
		"idle":           {post + "Content-Length: 2\r\n\r\nhi", "200 OK", idleTimeout},
		"large header":   {get + "A: " + strings.Repeat("a", 2*maxHeader), "431", time.Second},
		"announced body": {post + "Content-Length: 999999999\r\n\r\n", "413", time.Second},
		"chunked body":   {post + "Transfer-Encoding: chunked\r\n\r\nffffff\r\n" + strings.Repeat("a", 2*MaxBody), "413", time.Second},
		"slow header":    {get, "", ReadTimeout},
		"slow body":      {post + "Content-Length: 2\r\n\r\nh", "400", ReadTimeout + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				response, _ := io.ReadAll(serveLimited(t, false, func(http.ResponseWriter, *http.Request) {}).send(t, 1, tt.request))
				require.Contains(t, string(response), tt.want)
				require.LessOrEqual(t, time.Since(start), tt.closedAfter)
			})
		})
	}
}

type unixListener struct{ pipeListener }

func (unixListener) Addr() net.Addr { return &net.UnixAddr{Net: "unix"} }

func TestLargeBodyNeedsUnixSocket(t *testing.T) {
	status := func(l net.Listener, size int) int {
		s, w := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}, httptest.NewRecorder()
		LimitControl(s, l)
		s.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(strings.Repeat("a", size))))
		return w.Code
	}
	const rotation = 4096 * 160
	require.Equal(t, http.StatusOK, status(unixListener{}, rotation))
	require.Equal(t, http.StatusRequestEntityTooLarge, status(unixListener{}, MaxBody+1))
	require.Equal(t, http.StatusRequestEntityTooLarge, status(pipeListener(nil), rotation))
}

func TestStreamLastsWhileClientReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan time.Time, 1)
		c := serveLimited(t, false, func(w http.ResponseWriter, r *http.Request) {
			for r.Context().Err() == nil {
				time.Sleep(time.Hour)
				io.WriteString(w, "event")
				http.NewResponseController(w).Flush()
			}
			ended <- time.Now()
		}).send(t, 1, post+"Content-Length: 2\r\n\r\nhi")
		for range 3 {
			_, err := c.Read(make([]byte, 4096))
			require.NoError(t, err)
		}
		stopped := time.Now()
		require.Equal(t, time.Hour+writeTimeout, (<-ended).Sub(stopped))
	})
}

func TestOneClientCannotLockOutAnother(t *testing.T) {
	for name, request := range map[string]string{"idle": "", "busy": "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := serveLimited(t, true, func(_ http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/wait" {
						<-r.Context().Done()
					}
				})
				early := l.send(t, 2, get)
				var flood []net.Conn
				for range 100 {
					flood = append(flood, l.send(t, 1, request))
				}
				late := l.send(t, 3, get)
				open := 0
				for _, c := range flood {
					if c.SetDeadline(time.Time{}) == nil {
						open++
					}
				}
				require.Equal(t, 30, open)
				for _, c := range []net.Conn{early, late} {
					io.WriteString(c, "Connection: close\r\n\r\n")
					response, _ := io.ReadAll(c)
					require.Contains(t, string(response), "200 OK")
				}
			})
		})
	}
}
