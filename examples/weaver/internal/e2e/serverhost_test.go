//go:build soak

package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/server"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// serverTimeout limits each step. It is long because qemu emulates the servers' CPUs.
const serverTimeout = 10 * time.Minute

// farService is an address of the router that is not in the LAN.
const farService = "198.51.100.1"

// A stockServer is a virtual machine with a distribution's packages, on which a test types commands.
type stockServer struct {
	*server.Machine
	t   *testing.T
	lan *server.LAN

	// These belong to another program on the server; see useUplink.
	uplink  string
	foreign net.Conn
}

// newStockServers returns two servers that have booted.
func newStockServers(t *testing.T) (a, b *stockServer) {
	labtest.RequirePath(t, toolbox.Server())
	labtest.RequireTool(t, "qemu-system-x86_64", "qemu-system-x86")
	labtest.RequireTool(t, "dnsmasq", "dnsmasq-base")

	dir := labtest.TempDir(t)
	lan, err := server.NewLAN(t.Context(), labtest.New(t), dir, 2)
	require.NoError(t, err)

	a = &stockServer{Machine: lan.Machines[0], t: t, lan: lan}
	b = &stockServer{Machine: lan.Machines[1], t: t, lan: lan}
	a.onRouter("ip link set lo up; ip address add " + farService + "/32 dev lo")

	for _, s := range []*stockServer{a, b} {
		require.NoError(t, s.PowerOn(context.Background())) // the cleanup still needs the server
		t.Cleanup(s.explainFailure)
	}
	a.awaitBoot()
	b.awaitBoot()
	return a, b
}

func (s *stockServer) explainFailure() {
	if !s.t.Failed() {
		return
	}

	journal, _ := s.try("journalctl --output short-precise | grep -vE 'level=info|UFW BLOCK' | tail -n 80; weaver status", nil)
	s.t.Logf("the console of %s:\n%s\nthe end of its journal:\n%s", s.Name, s.Console(), journal)
}

func (s *stockServer) onRouter(script string) {
	s.t.Helper()
	out, err := s.lan.Router.Command(s.t.Context(), "sh", "-ec", script).CombinedOutput()
	require.NoError(s.t, err, "%s", out)
}

// awaitBoot waits until all units have started, and fails unless they have all succeeded.
func (s *stockServer) awaitBoot() {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), serverTimeout)
	defer cancel()

	require.NoError(s.t, s.Login(ctx))
	s.sh("systemctl is-system-running --wait || { systemctl --failed; false; }")
}

// beginReboot returns when the server is shutting down.
func (s *stockServer) beginReboot() {
	s.t.Helper()
	s.t.Logf("%s reboots", s.Name)
	ctx, cancel := context.WithTimeout(s.t.Context(), serverTimeout)
	defer cancel()

	require.NoError(s.t, s.Reboot(ctx))
}

func (s *stockServer) try(script string, input io.Reader) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), serverTimeout)
	defer cancel()

	return s.Run(ctx, script, input)
}

// sh runs a script that must succeed, and returns its output.
func (s *stockServer) sh(script string) string {
	s.t.Helper()
	s.t.Logf("%s %s# %s", time.Now().Format(time.TimeOnly), s.Name, script)

	out, err := s.try(script, nil)
	require.NoError(s.t, err, out)
	return out
}

// await repeats a script until it succeeds.
func (s *stockServer) await(script string) {
	s.t.Helper()
	s.sh(fmt.Sprintf("until (%s); do [ $SECONDS -lt %.0f ]; sleep 1; done", script, waitAtMost.Seconds()))
}

// write creates a file that only root can use.
func (s *stockServer) write(path string, content io.Reader) {
	s.t.Helper()
	out, err := s.try("install -D -m 700 /dev/stdin "+path, content)
	require.NoError(s.t, err, out)
}

// upload copies a program from this machine.
func (s *stockServer) upload(program, path string) {
	s.t.Helper()
	f, err := os.Open(program)
	require.NoError(s.t, err)
	defer f.Close()

	s.write(path, f)
}

// useUplink does what keepalived or a VPN client would. Behind netplan's back, it gives the uplink an address and a
// route, and opens a connection that needs both. Only its conntrack entry lets that connection through ufw.
func (s *stockServer) useUplink() {
	t := s.t
	t.Helper()
	listener, err := s.lan.Router.Listen("tcp", farService+":7")
	require.NoError(t, err)
	defer listener.Close()

	s.uplink = s.sh("basename /sys/class/net/en*")
	s.sh(fmt.Sprintf(`ip address add %[2]s/32 dev %[1]s
		ip route add %[3]s via %[4]s src %[2]s
		systemd-run --service-type exec --property StandardOutput=truncate:/run/events ip -4 monitor address route
		systemd-run busybox nc %[3]s 7 -e cat`, s.uplink, s.foreignAddr(), farService, server.RouterAddr))

	require.NoError(t, listener.(*net.TCPListener).SetDeadline(time.Now().Add(serverTimeout)))
	conn, err := listener.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })

	s.foreign = conn
	require.True(t, strings.HasPrefix(conn.RemoteAddr().String(), s.foreignAddr()+":"), conn.RemoteAddr())
}

func (s *stockServer) foreignAddr() string { return fmt.Sprint("192.0.2.", 100+s.Addr.As4()[3]) }

// uplinkLosses returns the addresses and routes that the uplink has lost since useUplink, even for a moment.
func (s *stockServer) uplinkLosses() string {
	s.t.Helper()
	out, err := s.try("udevadm settle; sed -n '/^Deleted.* "+s.uplink+" /p' /run/events", nil)
	require.NoError(s.t, err, out)
	return out
}

// harmless is like sh, and also requires that the script leaves alone what useUplink has set up.
func (s *stockServer) harmless(script string) string {
	s.t.Helper()
	out := s.sh(script)

	require.NoError(s.t, echoByte(s.foreign), "the connection after %q", script)
	require.Empty(s.t, s.uplinkLosses(), "after %q", script)
	return out
}
