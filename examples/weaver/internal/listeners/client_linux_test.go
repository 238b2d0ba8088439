package listeners

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const root, nobody = 0, 65534

// A server is a listener in its own network namespace.
type server struct {
	t  *testing.T
	ns *lab.Host
	net.Listener
}

func newServer(t *testing.T, address string) server {
	labtest.RequireUsers(t)
	ns, err := labtest.New(t).Host("host")
	require.NoError(t, err)

	l, err := ns.Listen("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return server{t, ns, l}
}

// as calls f in the server's namespace. The sockets that f creates belong to the given user.
func (s server) as(uid int, f func() error) {
	require.NoError(s.t, s.ns.Do(func() error {
		if err := unix.Setfsuid(uid); err != nil {
			return err
		}
		defer unix.Setfsuid(root)
		return f()
	}))
}

// accept returns both ends of the connection that dial opens as the given user.
func (s server) accept(uid int, dial func() (net.Conn, error)) (client, accepted *net.TCPConn) {
	var conn net.Conn
	s.as(uid, func() (err error) {
		conn, err = dial()
		return err
	})
	other, err := s.Accept()
	require.NoError(s.t, err)

	s.t.Cleanup(func() {
		_ = conn.Close()
		_ = other.Close()
	})
	return conn.(*net.TCPConn), other.(*net.TCPConn)
}

// connect is like accept for an ordinary connection from a local address.
func (s server) connect(uid int, from string) (client, accepted *net.TCPConn) {
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(from))}
	return s.accept(uid, func() (net.Conn, error) { return dialer.Dial("tcp", s.Addr().String()) })
}

func (s server) clientUID(conn *net.TCPConn) (uid uint32, err error) {
	s.as(root, func() error {
		uid, err = ClientUID(conn)
		return nil
	})
	return uid, err
}

func (s server) requireUser(want int, conn *net.TCPConn) {
	s.t.Helper()
	uid, err := s.clientUID(conn)
	require.NoError(s.t, err)
	require.EqualValues(s.t, want, uid)
}

func (s server) requireUnknown(conn *net.TCPConn) {
	s.t.Helper()
	uid, err := s.clientUID(conn)
	require.Error(s.t, err, "user %d", uid)
}

// awaitEnd waits until the end of the stream, or a reset, has arrived.
func awaitEnd(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }

func TestClientUID(t *testing.T) {
	var multipath net.Dialer
	multipath.SetMultipathTCP(true)

	for _, c := range []struct {
		name, listen, target string
		dial                 func(ctx context.Context, network, address string) (net.Conn, error)
	}{
		{"IPv4", "127.0.0.1:7000", "127.0.0.1:7000", new(net.Dialer).DialContext},
		{"IPv6", "[::1]:7000", "[::1]:7000", new(net.Dialer).DialContext},
		{"dual-stack listener", ":7000", "127.0.0.1:7000", new(net.Dialer).DialContext},
		{"IPv4-mapped client", "127.0.0.1:7000", "127.0.0.1:7000", dialMapped},
		{"Multipath TCP", "127.0.0.1:7000", "127.0.0.1:7000", multipath.DialContext},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newServer(t, c.listen)
			for _, uid := range []int{root, nobody} {
				client, accepted := s.accept(uid, func() (net.Conn, error) { return c.dial(t.Context(), "tcp", c.target) })
				s.requireUser(uid, accepted)

				// Programs such as socat shut down their sending side before they read the response.
				require.NoError(t, client.CloseWrite())
				awaitEnd(accepted)
				s.requireUser(uid, accepted)
			}
		})
	}
}

// dialMapped connects to an IPv4 address through an IPv6 socket, as Java does.
func dialMapped(_ context.Context, _, address string) (net.Conn, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "client")
	defer file.Close()

	target := netip.MustParseAddrPort(address)
	if err := unix.Connect(fd, &unix.SockaddrInet6{Addr: target.Addr().As16(), Port: int(target.Port())}); err != nil {
		return nil, err
	}
	return net.FileConn(file)
}

func TestClientsWithSamePort(t *testing.T) {
	s := newServer(t, "127.0.0.1:7000")
	_, ofRoot := s.connect(root, "127.0.0.1:7001")
	_, ofNobody := s.connect(nobody, "127.0.0.2:7001")

	s.requireUser(root, ofRoot)
	s.requireUser(nobody, ofNobody)
}

func TestClosedClientIsNeverRoot(t *testing.T) {
	s := newServer(t, "127.0.0.1:7000")
	client, accepted := s.connect(nobody, "127.0.0.1:7001")

	require.NoError(t, client.Close())
	awaitEnd(accepted)
	if uid, err := s.clientUID(accepted); err == nil { // it depends on the kernel, and on a delayed ACK
		require.EqualValues(t, nobody, uid)
	}

	// Our FIN acknowledges the client's FIN, and the client's socket enters TIME_WAIT.
	require.NoError(t, accepted.CloseWrite())
	s.requireUnknown(accepted)
}

// TestResetClientIsUnknown lets root take the port of a client that has reset its connection.
func TestResetClientIsUnknown(t *testing.T) {
	s := newServer(t, "127.0.0.1:7000")
	client, accepted := s.connect(nobody, "127.0.0.1:7001")

	require.NoError(t, client.SetLinger(0))
	require.NoError(t, client.Close())
	awaitEnd(accepted)
	s.requireUnknown(accepted)

	l, err := s.ns.Listen("tcp", "127.0.0.1:7001")
	require.NoError(t, err)
	s.requireUnknown(accepted)
	require.NoError(t, l.Close())

	_, ofRoot := s.connect(root, "127.0.0.1:7001")
	s.requireUser(root, ofRoot)
	s.requireUnknown(accepted)
}
