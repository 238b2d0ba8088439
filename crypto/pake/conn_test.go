package pake

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/nettest"
)

var testConfig = Config{Password: "correct horse"}

// tcpPair returns the two ends of a TCP connection over loopback.
func tcpPair(t testing.TB) (client, server net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()

	client, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	server, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return client, server
}

func pipePair(t testing.TB) (client, server net.Conn) {
	client, server = net.Pipe()
	t.Cleanup(func() {
		client.Close()
		server.Close()
	})
	return client, server
}

var transports = map[string]func(testing.TB) (client, server net.Conn){"tcp": tcpPair, "pipe": pipePair}

func securePair(a, b net.Conn) (client, server *Conn) {
	return Client(a, testConfig), Server(b, testConfig)
}

// async runs f in a goroutine, and returns a channel for its error.
func async(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}

func shakeHands(client, server *Conn) (clientErr, serverErr error) {
	served := async(func() error { return server.HandshakeContext(context.Background()) })
	return client.HandshakeContext(context.Background()), <-served
}

// established returns the two ends of a connection over net.Pipe, after their handshake.
func established(t testing.TB) (client, server *Conn) {
	client, server = securePair(pipePair(t))
	clientErr, serverErr := shakeHands(client, server)
	require.NoError(t, clientErr)
	require.NoError(t, serverErr)
	return client, server
}

func readErr(c net.Conn) error {
	_, err := c.Read(make([]byte, 1))
	return err
}

func writeErr(c net.Conn, data []byte) error {
	_, err := c.Write(data)
	return err
}

// requirePermanent checks that err ends a loop that retries after timeouts.
func requirePermanent(t *testing.T, err error) {
	t.Helper()
	require.Error(t, err)
	require.False(t, isTimeout(err), "%v", err)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
}

func randomData(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

func TestNetConn(t *testing.T) {
	for name, transport := range transports {
		for _, lazy := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/lazy=%v", name, lazy), func(t *testing.T) {
				t.Parallel()
				nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
					client, server := securePair(transport(t))
					if !lazy {
						_, err = shakeHands(client, server)
					}

					stop = func() {
						closed := async(client.Close)
						server.Close()
						<-closed
					}
					return client, server, stop, err
				})
			})
		}
	}
}

func TestPasswordsAndContexts(t *testing.T) {
	eight := Config{Password: "1", Passwords: strings.Fields("2 3 4 5 6 7 8")}
	for name, c := range map[string]struct {
		client, server Config
		want           error
	}{
		"same":            {Config{Password: "a", Context: "x"}, Config{Password: "a", Context: "x"}, nil},
		"last of eight":   {Config{Password: "8"}, eight, nil},
		"none of eight":   {Config{Password: "9"}, eight, ErrPassword},
		"client has list": {eight, Config{Password: "2"}, ErrPassword},
		"other password":  {Config{Password: "a"}, Config{Password: "b"}, ErrPassword},
		"other context":   {Config{Password: "a", Context: "x"}, Config{Password: "a", Context: "y"}, ErrPassword},
	} {
		for over, transport := range transports {
			t.Run(name+"/"+over, func(t *testing.T) {
				a, b := transport(t)
				client, server := Client(a, c.client), Server(b, c.server)

				served := async(func() error { return readErr(server) })
				require.ErrorIs(t, writeErr(client, []byte{1}), c.want)
				require.ErrorIs(t, <-served, c.want)
				require.Equal(t, c.want, client.HandshakeContext(t.Context()), "no second prefix")
			})
		}
	}
}

func TestInvalidConfig(t *testing.T) {
	for want, config := range map[string]Config{
		"Password is empty": {Passwords: []string{"a"}},
		"an empty password": {Password: "a", Passwords: []string{""}},
		"9 passwords":       {Password: "1", Passwords: strings.Fields("2 3 4 5 6 7 8 9")},
	} {
		for _, wrap := range []func(net.Conn, Config) *Conn{Client, Server} {
			a, b := pipePair(t)
			require.ErrorContains(t, readErr(wrap(a, config)), want)
			require.Equal(t, io.EOF, readErr(b), "nothing is sent")
		}

		_, err := NewListener(nil, config).Accept()
		require.ErrorContains(t, err, want)
	}
}

func TestOtherProtocols(t *testing.T) {
	t.Run("short request", func(t *testing.T) {
		a, b := tcpPair(t)
		require.NoError(t, writeErr(a, []byte("PING\r\n")))
		err := readErr(Server(b, testConfig))
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, `another protocol, which starts with "PING`)
	})

	t.Run("HTTP server", func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		go http.Serve(l, nil)

		conn, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		require.ErrorContains(t, readErr(Client(conn, testConfig)), `another protocol, which starts with "HTTP/1.1 400`)
	})

	t.Run("two clients", func(t *testing.T) {
		a, b := tcpPair(t)
		errA, errB := shakeHands(Client(a, testConfig), Client(b, testConfig))
		require.ErrorIs(t, errA, ErrMalformed)
		require.ErrorIs(t, errB, ErrMalformed)
	})

	t.Run("oversized message", func(t *testing.T) {
		a, b := tcpPair(t)
		require.NoError(t, writeErr(a, []byte(greeting+"\xff\xff")))
		require.ErrorIs(t, readErr(Server(b, testConfig)), ErrMalformed)
	})
}

func TestHandshakeTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{0: 10 * time.Second, time.Minute: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			silent, b := pipePair(t)
			began := time.Now()

			err := readErr(Server(b, Config{Password: "a", HandshakeTimeout: timeout}))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			requirePermanent(t, err)
			require.Equal(t, want, time.Since(began))
			require.Equal(t, io.EOF, readErr(silent))
		})
	}
}

func TestHandshakeContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		// Neither the context nor the timeout affects a finished handshake.
		client, server := securePair(pipePair(t))
		served := async(func() error { return readErr(server) })
		require.NoError(t, client.HandshakeContext(ctx))

		a, _ := pipePair(t)
		stuck := Client(a, Config{Password: "a", HandshakeTimeout: -1})
		require.ErrorIs(t, stuck.HandshakeContext(ctx), context.DeadlineExceeded)
		require.ErrorIs(t, readErr(stuck), errHandshakeCancelled)

		require.NoError(t, client.HandshakeContext(ctx))
		require.NoError(t, writeErr(client, []byte{1}))
		require.NoError(t, <-served)

		a, b := pipePair(t)
		require.ErrorIs(t, Client(a, testConfig).HandshakeContext(ctx), context.DeadlineExceeded)
		require.Equal(t, io.EOF, readErr(b), "nothing is sent")
	})
}

func TestDeadlineDuringHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := securePair(pipePair(t))
		client.SetDeadline(time.Now().Add(time.Second))
		require.ErrorIs(t, client.HandshakeContext(t.Context()), os.ErrDeadlineExceeded)
		require.ErrorIs(t, writeErr(client, []byte{1}), os.ErrDeadlineExceeded)

		// A deadline that is set during the handshake applies after it.
		began := time.Now()
		client.SetDeadline(began.Add(time.Minute))
		require.NoError(t, server.HandshakeContext(t.Context()))
		require.ErrorIs(t, readErr(client), os.ErrDeadlineExceeded)
		require.Equal(t, time.Minute, time.Since(began))
	})
}

func TestDeadlineOfUnderlyingConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pipePair(t)
		a.SetDeadline(time.Now().Add(time.Second))
		client, server := securePair(a, b)
		go server.HandshakeContext(t.Context())
		require.ErrorIs(t, readErr(client), os.ErrDeadlineExceeded)

		// That deadline does break a write or a handshake, so the error must not invite a retry.
		requirePermanent(t, writeErr(client, []byte{1}))
		client.SetDeadline(time.Time{})
		requirePermanent(t, writeErr(client, []byte{1}))

		a, _ = pipePair(t)
		a.SetDeadline(time.Now().Add(time.Second))
		requirePermanent(t, readErr(Client(a, testConfig)))
	})
}

// A failingConn returns the result of fail from the first Read or Write, and then works normally.
type failingConn struct {
	net.Conn
	fail func() error
}

func (f *failingConn) do(op func([]byte) (int, error), p []byte) (int, error) {
	if f.fail == nil {
		return op(p)
	}
	err := f.fail()
	f.fail = nil
	return 0, err
}

func (f *failingConn) Read(p []byte) (int, error)  { return f.do(f.Conn.Read, p) }
func (f *failingConn) Write(p []byte) (int, error) { return f.do(f.Conn.Write, p) }

func TestDeadConnection(t *testing.T) {
	timedOut := func() error { return &net.OpError{Err: syscall.ETIMEDOUT} }
	for name, call := range map[string]func(net.Conn) error{
		"read":  readErr,
		"write": func(c net.Conn) error { return writeErr(c, []byte{1}) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, _ := established(t)
				client.in.conn = &failingConn{client.conn, timedOut}
				client.out.conn = &failingConn{client.conn, timedOut}

				// Neither an earlier deadline nor a pending deadline explains the timeout.
				client.SetDeadline(time.Now())
				client.SetDeadline(time.Now().Add(time.Hour))
				for range 2 {
					err := call(client)
					require.ErrorIs(t, err, syscall.ETIMEDOUT)
					requirePermanent(t, err)
				}
			})
		})
	}
}

// Another goroutine may extend the deadline before the interrupted call has returned. Also, the timeout
// of some connections does not wrap os.ErrDeadlineExceeded.
func TestDeadlineExtendedAfterInterruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := established(t)
		interrupt := func(c *Conn) net.Conn {
			return &failingConn{c.conn, func() error {
				c.SetDeadline(time.Now())
				c.SetDeadline(time.Time{})
				return context.DeadlineExceeded
			}}
		}
		client.out.conn = interrupt(client)
		server.in.conn = interrupt(server)

		require.NoError(t, writeErr(client, []byte{1}))
		require.True(t, isTimeout(readErr(server)))
		require.NoError(t, readErr(server))
	})
}

func TestReadResumesAtEveryByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := established(t)
		want := randomData(1000)
		record := appendRecord(nil, client.out.chain, want)

		for i := range len(record) - 1 {
			go client.NetConn().Write(record[i : i+1])
			server.SetReadDeadline(time.Now().Add(time.Second))
			require.ErrorIs(t, readErr(server), os.ErrDeadlineExceeded)
		}

		go client.NetConn().Write(record[len(record)-1:])
		server.SetReadDeadline(time.Time{})
		got := make([]byte, len(want))
		_, err := io.ReadFull(server, got)
		require.NoError(t, err)
		require.Equal(t, want, got)
	})
}

// slowReads makes a connection accept 1,000 bytes per second.
type slowReads struct{ net.Conn }

func (s slowReads) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	return s.Conn.Read(p[:min(len(p), 1000)])
}

func TestWriteResumesAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := established(t)
		server.in.conn = slowReads{server.conn}

		want := randomData(200_000)
		got := make([]byte, len(want))
		received := async(func() error {
			_, err := io.ReadFull(server, got)
			return err
		})

		timeouts := 0
		for rest := want; len(rest) > 0; {
			client.SetWriteDeadline(time.Now().Add(1500 * time.Millisecond))
			n, err := client.Write(rest)
			rest = rest[n:]
			if len(rest) > 0 {
				require.ErrorIs(t, err, os.ErrDeadlineExceeded)
				timeouts++
			}
		}
		require.Greater(t, timeouts, 100)

		// The end of the data arrives although the deadline has passed and the client does nothing.
		require.NoError(t, <-received)
		require.True(t, bytes.Equal(want, got))
	})
}

func TestHalfClose(t *testing.T) {
	for name, transport := range transports {
		for _, request := range []string{"", "request"} {
			t.Run(name+"/"+request, func(t *testing.T) {
				client, server := securePair(transport(t))
				served := async(func() error {
					got, err := io.ReadAll(server)
					assert.NoError(t, err)
					fmt.Fprintf(server, "got %q", got)
					return server.Close()
				})

				_, err := io.Copy(client, strings.NewReader(request))
				require.NoError(t, err)
				require.NoError(t, client.CloseWrite())
				require.NoError(t, client.CloseWrite())
				require.ErrorIs(t, writeErr(client, []byte{1}), net.ErrClosed)

				response, err := io.ReadAll(client)
				require.NoError(t, err)
				require.Equal(t, fmt.Sprintf("got %q", request), string(response))
				require.NoError(t, <-served)
				require.NoError(t, client.Close())
				require.ErrorIs(t, client.Close(), net.ErrClosed)
			})
		}
	}
}

func TestCloseWriteResumesAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := established(t)
		client.SetWriteDeadline(time.Now().Add(time.Minute))
		require.ErrorIs(t, client.CloseWrite(), os.ErrDeadlineExceeded)

		client.SetWriteDeadline(time.Time{})
		closed := async(client.CloseWrite)
		require.Equal(t, io.EOF, readErr(server))
		require.NoError(t, <-closed)
	})
}

func TestCloseWriteAfterFailedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := established(t)
		received := async(func() error {
			got, err := io.ReadAll(server)
			assert.Equal(t, "data", string(got))
			return err
		})

		client.SetWriteDeadline(time.Now())
		require.ErrorIs(t, writeErr(client, []byte("data")), os.ErrDeadlineExceeded)
		client.SetWriteDeadline(time.Time{})
		require.ErrorIs(t, client.CloseWrite(), errIncomplete)

		// An empty write does not complete the data.
		require.NoError(t, writeErr(client, nil))
		require.ErrorIs(t, client.CloseWrite(), errIncomplete)

		require.NoError(t, writeErr(client, []byte("data")))
		require.NoError(t, client.CloseWrite())
		require.NoError(t, <-received)
	})
}

func TestClose(t *testing.T) {
	// run checks how long the test takes on the simulated clock.
	run := func(name string, want time.Duration, test func(t *testing.T, client, server *Conn)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := established(t)
				began := time.Now()
				test(t, client, server)
				require.Equal(t, want, time.Since(began))
			})
		})
	}

	run("peer does not read", closeTimeout, func(t *testing.T, client, server *Conn) {
		reading := async(func() error { return readErr(client) })
		synctest.Wait()
		closed := async(client.Close)
		synctest.Wait()
		require.Len(t, reading, 1, "Read does not wait for the close record")
		require.ErrorIs(t, <-reading, net.ErrClosed)
		require.ErrorIs(t, <-closed, os.ErrDeadlineExceeded)
		require.ErrorIs(t, readErr(server), io.ErrUnexpectedEOF)
	})

	for deadline, want := range map[time.Duration]time.Duration{
		-time.Second: closeTimeout,
		time.Second:  time.Second,
		time.Hour:    closeTimeout,
	} {
		run(fmt.Sprint("with a deadline in ", deadline), want, func(t *testing.T, client, _ *Conn) {
			client.SetWriteDeadline(time.Now().Add(deadline))
			require.ErrorIs(t, client.Close(), os.ErrDeadlineExceeded)
		})
	}

	run("other calls do not wait for it", 0, func(t *testing.T, client, server *Conn) {
		closed := async(client.Close)
		synctest.Wait()

		// Waiting for a mutex would stop the simulated clock, and the test would hang instead of failing.
		for _, mu := range []*sync.Mutex{&client.in.mu, &client.out.mu} {
			require.True(t, mu.TryLock())
			mu.Unlock()
		}
		require.ErrorIs(t, readErr(client), net.ErrClosed)
		require.ErrorIs(t, writeErr(client, []byte{1}), net.ErrClosed)
		require.ErrorIs(t, client.CloseWrite(), net.ErrClosed)

		require.Equal(t, io.EOF, readErr(server))
		require.NoError(t, <-closed)
	})

	run("both ends at once", 0, func(t *testing.T, client, server *Conn) {
		closed := async(client.Close)
		require.NoError(t, server.Close())
		require.NoError(t, <-closed)
	})

	run("during a write", 0, func(t *testing.T, client, server *Conn) {
		writing := async(func() error { return writeErr(client, []byte{1}) })
		synctest.Wait()
		require.NoError(t, client.Close())
		require.ErrorIs(t, <-writing, net.ErrClosed)
		require.ErrorIs(t, readErr(server), io.ErrUnexpectedEOF)
	})

	run("after a failed write", 0, func(t *testing.T, client, server *Conn) {
		reading := async(func() error { return readErr(server) })
		client.SetWriteDeadline(time.Now())
		require.ErrorIs(t, writeErr(client, []byte{1}), os.ErrDeadlineExceeded)
		require.NoError(t, client.Close())
		require.ErrorIs(t, <-reading, io.ErrUnexpectedEOF)
	})

	run("with pending data and an expired deadline", time.Second, func(t *testing.T, client, server *Conn) {
		client.SetDeadline(time.Now().Add(time.Second))
		require.NoError(t, writeErr(client, []byte("late")))
		closed := async(client.Close)
		synctest.Wait()

		got, err := io.ReadAll(server)
		require.NoError(t, err)
		require.Equal(t, "late", string(got))
		require.NoError(t, <-closed)
	})

	run("with pending data that is lost", time.Second, func(t *testing.T, client, server *Conn) {
		client.SetDeadline(time.Now().Add(time.Second))
		require.NoError(t, writeErr(client, []byte("lost")))
		require.NoError(t, server.NetConn().Close())
		require.ErrorIs(t, client.Close(), io.ErrClosedPipe)
	})

	run("after a forged record", 0, func(t *testing.T, client, server *Conn) {
		go client.NetConn().Write(make([]byte, recordOverhead))
		require.Error(t, readErr(server))
		reading := async(func() error { return readErr(client) })
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-reading, io.ErrUnexpectedEOF)
	})

	run("during the handshake", 0, func(t *testing.T, _, _ *Conn) {
		client, server := securePair(pipePair(t))
		reading := async(func() error { return readErr(client) })
		synctest.Wait()
		require.NoError(t, client.Close())
		require.ErrorIs(t, <-reading, net.ErrClosed)
		require.ErrorIs(t, client.SetDeadline(time.Time{}), net.ErrClosed)
		require.ErrorIs(t, readErr(server), io.ErrUnexpectedEOF)
	})
}

func TestHTTP(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})}
	go server.Serve(NewListener(l, testConfig))
	defer server.Close()

	// A silent client does not delay the other clients.
	silent, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer silent.Close()

	dials := 0
	dialer := &Dialer{Config: testConfig}
	transport := &http.Transport{MaxConnsPerHost: 1, DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials++
		return dialer.DialContext(ctx, network, addr)
	}}
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport}

	for _, size := range []int{0, 1, 300_000, 5} {
		want := randomData(size)
		resp, err := client.Post("http://"+l.Addr().String(), "", bytes.NewReader(want))
		require.NoError(t, err)
		got, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.True(t, bytes.Equal(want, got))
	}

	// After each request, the server interrupts its own Read with a deadline.
	require.Equal(t, 1, dials)
}

// A fakeListener accepts the connection that the test has put into it.
type fakeListener struct {
	net.Listener
	next net.Conn
}

func (l *fakeListener) Accept() (net.Conn, error) { return l.next, nil }

type fromIP struct {
	net.Conn
	ip string
}

func (f fromIP) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(f.ip)} }

func TestListenerLimitsGuesses(t *testing.T) {
	inner := new(fakeListener)
	l := NewListener(inner, testConfig)
	requireLimitedGuesses(t, func(conn net.Conn) *Conn {
		inner.next = conn
		server, err := l.Accept()
		require.NoError(t, err)
		return server.(*Conn)
	})
}

// The second bubble starts its clock again, as the next test of a program would.
func TestServerLimitsGuesses(t *testing.T) {
	for range 2 {
		requireLimitedGuesses(t, func(conn net.Conn) *Conn { return Server(conn, testConfig) })
	}
}

// requireLimitedGuesses checks the limit on the server ends that serve returns.
func requireLimitedGuesses(t *testing.T, serve func(net.Conn) *Conn) {
	synctest.Test(t, func(t *testing.T) {
		accept := func(ip string) (net.Conn, *Conn) {
			a, b := pipePair(t)
			return a, serve(fromIP{b, ip})
		}
		try := func(count int, ip, password string, want error) time.Duration {
			began := time.Now()
			for range count {
				a, server := accept(ip)
				clientErr, _ := shakeHands(Client(a, Config{Password: password}), server)
				require.ErrorIs(t, clientErr, want)
			}
			return time.Since(began)
		}

		// Silent connections and successful handshakes do not count.
		for range 200 {
			_, server := accept("192.0.2.1")
			go readErr(server)
		}
		require.Zero(t, try(110, "192.0.2.1", testConfig.Password, nil))

		require.Zero(t, try(100, "192.0.2.1", "wrong", ErrPassword))
		require.Equal(t, time.Second, try(10, "192.0.2.1", "wrong", ErrPassword))
		require.Zero(t, try(1, "192.0.2.2", testConfig.Password, nil))
	})
}

func TestPlaceholderIsRefused(t *testing.T) {
	for _, config := range []Config{{Password: "${PASSWORD}"}, {Password: testConfig.Password, Passwords: []string{"{{ password }}"}}} {
		a, b := pipePair(t)
		clientErr, serverErr := shakeHands(Client(a, config), Server(b, config))
		require.ErrorContains(t, clientErr, "looks like a placeholder")
		require.ErrorContains(t, serverErr, "looks like a placeholder")
		_, err := NewListener(nil, config).Accept()
		require.ErrorContains(t, err, "looks like a placeholder")

		config.AllowWeakPassword = true
		a, b = pipePair(t)
		clientErr, serverErr = shakeHands(Client(a, config), Server(b, config))
		require.NoError(t, clientErr)
		require.NoError(t, serverErr)
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	config := Config{Password: "secret one", Passwords: []string{"secret two"}, Context: "public"}
	a, _ := pipePair(t)

	b, c := pipePair(t)
	client, server := Client(b, config), Server(c, config)
	clientErr, serverErr := shakeHands(client, server)
	require.NoError(t, clientErr)
	require.NoError(t, serverErr)

	values := []any{
		config, &config, struct{ C Config }{config},
		Client(a, config), client, server, NewListener(nil, config), &Dialer{Config: config},
	}
	var out bytes.Buffer
	for _, value := range values {
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
			fmt.Fprintf(&out, verb, value)
		}
		slog.New(slog.NewTextHandler(&out, nil)).Info("", "value", value)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("", "value", value)
		require.NoError(t, json.NewEncoder(&out).Encode(value))
	}
	require.Contains(t, out.String(), "public")
	require.NotContains(t, out.String(), "secret")
}

func TestRecordsDoNotAllocate(t *testing.T) {
	for _, size := range []int{1, maxPayload + 1} {
		client, server := established(t)
		wire := new(memoryConn)
		client.out.conn = wire
		server.in.conn = wire

		data := make([]byte, size)
		allocs := testing.AllocsPerRun(500, func() {
			client.Write(data)
			if _, err := io.ReadFull(server, data); err != nil {
				t.Fatal(err)
			}
		})
		require.Zero(t, allocs, "size %d", size)
	}
}

func TestIdleMemory(t *testing.T) {
	t.Run("small records", func(t *testing.T) { testIdleMemory(t, 4096, 11_000) })
	t.Run("large records", func(t *testing.T) { testIdleMemory(t, 100_000, 25_000) })
}

func testIdleMemory(t *testing.T, burst, limit int) {
	heap := func() int {
		// The second collection empties the pool of buffers.
		runtime.GC()
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}

	synctest.Test(t, func(t *testing.T) {
		const pairs = 50
		data := make([]byte, burst)
		defer runtime.KeepAlive(data) // otherwise its collection would lower the result
		before := heap()

		// Each end receives a burst, and then stays blocked in Read.
		var readers sync.WaitGroup
		t.Cleanup(readers.Wait)
		for range pairs {
			client, server := established(t)
			for _, c := range []*Conn{client, server} {
				readers.Go(func() {
					for buf := make([]byte, 256); ; {
						if _, err := c.Read(buf); err != nil {
							return
						}
					}
				})
			}
			require.NoError(t, writeErr(client, data))
			require.NoError(t, writeErr(server, data))
		}
		synctest.Wait()

		each := (heap() - before) / (2 * pairs)
		t.Logf("%d bytes for each end, including the pipe", each)
		require.Less(t, each, limit)
	})
}
