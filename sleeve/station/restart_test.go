package station

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

var kills = flag.Int("kills", 8, "how often TestKilledAgainAndAgain kills a program")

// childVariable has the Config of a process that joins, prints its address, and waits to be killed.
const childVariable = "STATION_TEST_CHILD"

func runChild(config string) {
	var c Config
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		panic(err)
	}
	n, err := Join(context.Background(), c)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	l, err := n.Listen("tcp", ":80")
	if err != nil {
		panic(err)
	}
	fmt.Println(n.Addr())
	for {
		if c, err := l.Accept(); err == nil {
			_, _ = io.WriteString(c, "hello") // the test sees what arrives
			_ = c.Close()
		}
	}
}

// startAndKill runs a program until it has joined, and returns its address.
func startAndKill(t *testing.T, c Config) netip.Addr {
	t.Helper()
	addr, kill := start(t, c)
	kill()
	return addr
}

// start runs a program until it is killed. It returns when the program has joined.
func start(t *testing.T, c Config) (addr netip.Addr, kill func()) {
	t.Helper()
	config, err := json.Marshal(c)
	require.NoError(t, err)
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self)
	cmd.Env = append(os.Environ(), childVariable+"="+string(config))
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line := bufio.NewScanner(out)
	require.True(t, line.Scan())
	addr, err = netip.ParseAddr(line.Text())
	require.NoError(t, err, line.Text())
	return addr, func() {
		require.NoError(t, cmd.Process.Kill())
		_ = cmd.Wait() // it was killed
	}
}

// freeAddress returns an address on which nobody listens. Programs that store nothing are known by their port, and the first free one can
// be another for each of them while other programs start and end.
func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, l.Close())
	return l.Addr().String()
}

// TestKilledAgainAndAgain: programs that store nothing do not use up the addresses, and start as quickly as the first one.
func TestKilledAgainAndAgain(t *testing.T) {
	n := found(t, Config{Password: testPassword, Network: netip.MustParsePrefix("10.9.0.0/24")})
	c := Config{Password: testPassword, Peers: []string{n.ListenAddr().String()}, Network: n.cfg.Network, Listen: freeAddress(t)}
	seen := map[netip.Addr]bool{}
	for range *kills {
		seen[startAndKill(t, c)] = true
	}
	require.Len(t, seen, 1)
	lost := uint64(0)
	for _, p := range n.ipam.Status().Peers {
		if p.Peer != n.peer {
			lost += p.IPs
		}
	}
	require.LessOrEqual(t, lost, uint64(len(seen)))
	_, err := n.ipam.Allocate(t.Context(), "another", netip.Prefix{})
	require.NoError(t, err)
}

// TestStoredIdentity: a program that stores its identity has it on any port, after it was killed and after Close.
func TestStoredIdentity(t *testing.T) {
	labtest.Heavy(t)
	n := found(t, Config{Password: testPassword})
	c := Config{Password: testPassword, Peers: []string{n.ListenAddr().String()}, Dir: filepath.Join(t.TempDir(), "state"), Listen: "127.0.0.1:0", Hostname: "sensor"}
	first := startAndKill(t, c)
	require.Equal(t, first, startAndKill(t, c))
	for range 2 {
		again, err := Join(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, first, again.Addr())
		require.Equal(t, "sensor.weave.local", again.Hostname())
		_, err = Join(t.Context(), c)
		require.ErrorContains(t, err, "ipam.db", "one program has the folder")
		require.NoError(t, again.Close())
	}
}

// TestFounderReturns kills the program that has founded the network, while another one stays.
func TestFounderReturns(t *testing.T) {
	founder := Config{Password: testPassword, Listen: freeAddress(t)}
	first, kill := start(t, founder)
	n, err := Join(t.Context(), Config{Password: testPassword, Listen: "127.0.0.1:0", Peers: []string{founder.Listen}, Hostname: "other"})
	require.NoError(t, err)
	defer func() { require.NoError(t, n.Close()) }()
	requireGreeting(t, n, first)
	kill()
	again, kill := start(t, founder)
	defer kill()
	require.Equal(t, first, again)
	requireGreeting(t, n, again)
}

// requireGreeting connects to a program until it answers.
func requireGreeting(t *testing.T, n *Node, addr netip.Addr) {
	t.Helper()
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		c, err := n.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, 80).String())
		if err != nil {
			return false
		}
		defer func() { _ = c.Close() }()
		text, err := io.ReadAll(c)
		return err == nil && string(text) == "hello"
	}, patience, 10*time.Millisecond)
}
