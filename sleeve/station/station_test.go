package station

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh/peer"
)

func TestMain(m *testing.M) {
	if config := os.Getenv(childVariable); config != "" {
		runChild(config)
	}
	goleak.VerifyTestMain(m)
}

// patience is for what happens soon, on a busy machine too.
const patience = time.Minute

// testPassword is for the tests that use real sockets, but are not about passwords.
const testPassword = "secret"

func TestTwoPrograms(t *testing.T) {
	a := found(t, Config{Password: "secret", Hostname: "a"})
	b, err := Join(t.Context(), Config{Listen: "127.0.0.1:0", Peers: []string{a.ListenAddr().String()}, Password: "secret", Hostname: "b"})
	require.NoError(t, err)
	defer func() { require.NoError(t, b.Close()) }()
	requirePage(t, a, b)
	requirePage(t, b, a)
}

// requirePage has one program read a web page of another, by its name.
func requirePage(t *testing.T, from, to *Node) {
	t.Helper()
	l, err := to.Listen("tcp", ":http")
	require.NoError(t, err)
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, to.Hostname()) })}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	require.Eventually(t, func() bool {
		_, err := from.Resolve(t.Context(), to.Hostname())
		return err == nil
	}, patience, time.Millisecond, "the name spreads")
	client := from.HTTPClient()
	r, err := client.Get("http://" + to.Hostname())
	require.NoError(t, err)
	text, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.NoError(t, r.Body.Close())
	require.Equal(t, to.Hostname(), string(text))
	client.CloseIdleConnections()
	require.NoError(t, server.Close())
	require.ErrorIs(t, <-served, http.ErrServerClosed)
}

// TestSameConfigEverywhere has programs that only know each other, and start at the same time.
func TestSameConfigEverywhere(t *testing.T) {
	const programs = 3
	addrs := make([]string, programs)
	for i := range addrs {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		addrs[i] = l.Addr().String()
		require.NoError(t, l.Close())
	}
	nodes := make([]*Node, programs)
	var g errgroup.Group
	for i := range nodes {
		g.Go(func() (err error) {
			nodes[i], err = Join(t.Context(), Config{Password: testPassword, Listen: addrs[i], Peers: addrs, Hostname: fmt.Sprint("host", i)})
			return err
		})
	}
	require.NoError(t, g.Wait())
	for i, n := range nodes {
		requirePage(t, n, nodes[(i+1)%programs])
	}
	for _, n := range nodes {
		require.NoError(t, n.Close())
	}
}

// TestNameOfMachine: machines that were installed from one image have names of their own, and so have containers of one image.
func TestNameOfMachine(t *testing.T) {
	a, b := &Config{Hostname: "a", Peers: []string{"10.0.0.5"}}, &Config{Hostname: "b", Peers: []string{"10.0.0.5"}}
	one := machine{id: "9f5c\n", hostname: "sensor", addr: netip.MustParseAddr("192.168.1.20"), mac: net.HardwareAddr{0xb8, 0x27, 0xeb, 0, 0, 1}}
	name := one.name(a, firstPort)
	require.Equal(t, name, one.name(b, firstPort), "the next program there")
	require.NotEqual(t, name, one.name(a, firstPort+1))
	other := one
	other.mac = net.HardwareAddr{0xb8, 0x27, 0xeb, 0, 0, 2}
	require.NotEqual(t, name, other.name(a, firstPort))

	container := machine{hostname: "sensor", addr: netip.MustParseAddr("172.17.0.2"), mac: net.HardwareAddr{0x5e, 1, 2, 3, 4, 5}}
	name = container.name(a, firstPort)
	require.NotEqual(t, name, container.name(b, firstPort))
	container.mac = net.HardwareAddr{0x5e, 6, 7, 8, 9, 0xa}
	require.Equal(t, name, container.name(a, firstPort), "Docker has given it another one")

	released := peer.StationName(peer.FromHardware([]byte("9f5c\n\nstation sensor 192.168.1.20 6783"), nil)) // as in the first release
	for _, founder := range []*Config{{Hostname: "a"}, {Hostname: "a", Listen: ":6783", Peers: []string{"10.0.0.5"}}} {
		require.Equal(t, released, one.name(founder, 6783))
	}
}
