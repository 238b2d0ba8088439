package e2e

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const stationPassword = "a password of the test"

// TestStationExample runs examples/station as an ordinary user on a host without a daemon. A container on another host reads its
// web page by name, and chats with it.
func TestStationExample(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)
	dir := labtest.TempDir(t)
	for _, program := range []string{"weaver", "station"} {
		out, err := exec.CommandContext(t.Context(), "go", "build", "-o", dir, "github.com/overweave/overweave/examples/"+program).CombinedOutput()
		require.NoError(t, err, string(out))
	}
	require.NoError(t, os.Chmod(filepath.Join(dir, "station"), 0o755)) // whatever the umask
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	c, err := demo.NewCluster(demo.ClusterConfig{Hosts: 3, Password: stationPassword, Daemon: filepath.Join(dir, "weaver"), Flags: []string{"--ipv6"}})
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	for _, h := range c.Hosts[:2] {
		require.NoError(t, h.Launch(ctx))
	}
	other := c.Hosts[1]
	require.NoError(t, other.Attach(ctx))

	p := startStation(t, c.Hosts[2], filepath.Join(dir, "station"), "anna", c.Hosts[0].Underlay.String())
	line, err := p.out.ReadString('\n')
	require.NoError(t, err, &p.errs)
	url, address, _ := strings.Cut(strings.TrimSpace(line), " ")
	require.Equal(t, "http://anna.weave.local", url)
	addr, err := netip.ParseAddr(address)
	require.NoError(t, err)

	var found []netip.Addr
	for len(found) == 0 && ctx.Err() == nil { // the name may reach the other host later than the URL reaches us
		found, err = other.Resolve(ctx, "anna.weave.local")
	}
	require.NoError(t, err)
	require.Equal(t, []netip.Addr{addr}, found)
	require.NoError(t, other.Reach(ctx, addr), "it answers a ping")
	require.Contains(t, getPage(t, ctx, other, addr), "Hello from anna")
	var addr6 netip.Addr
	for !addr6.IsValid() {
		r, err := other.Client.Report(ctx)
		require.NoError(t, err)
		for _, e := range r.DNS.Entries {
			if e.Hostname == "anna.weave.local." && e.Addr.Is6() {
				addr6 = e.Addr
			}
		}
	}
	require.NoError(t, other.Reach(ctx, addr6))
	require.Contains(t, getPage(t, ctx, other, addr6), "Hello from anna")
	chat(t, other, p)
	require.NoError(t, p.in.Close())
	require.NoError(t, p.cmd.Wait(), &p.errs)
}

// get reads the web page from the container of a host.
func getPage(t *testing.T, ctx context.Context, h *demo.Host, addr netip.Addr) string {
	client := http.Client{Transport: &http.Transport{DialContext: h.Container.DialContext, DisableKeepAlives: true}}
	r, err := http.NewRequestWithContext(ctx, "GET", "http://"+netip.AddrPortFrom(addr, 80).String(), nil)
	require.NoError(t, err)
	answer, err := client.Do(r)
	require.NoError(t, err)
	defer func() { _ = answer.Body.Close() }()
	body, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	return string(body)
}

// chat exchanges messages between the program and the container. They are repeated, as datagrams may be lost.
func chat(t *testing.T, h *demo.Host, p *stationProcess) {
	group := net.UDPAddrFromAddrPort(netip.MustParseAddrPort("239.1.1.1:5000"))
	var in *net.UDPConn
	require.NoError(t, h.Container.Do(func() (err error) {
		links, err := net.Interfaces()
		if err != nil {
			return err
		}
		in, err = net.ListenMulticastUDP("udp4", &links[len(links)-1], group)
		return err
	}))
	defer func() { _ = in.Close() }()
	b := make([]byte, 100)
	require.Eventually(t, func() bool {
		_, _ = io.WriteString(p.in, "hello container\n")
		_ = in.SetReadDeadline(time.Now().Add(time.Second))
		n, err := in.Read(b)
		return err == nil && string(b[:n]) == "hello container\n"
	}, 2*time.Minute, time.Millisecond)

	heard := make(chan string, 1)
	go func() {
		line, _ := p.out.ReadString('\n') // an end without a line is reported by the loop
		heard <- line
	}()
	for end := time.After(2 * time.Minute); ; {
		_, err := in.WriteTo([]byte("hello station\n"), group)
		require.NoError(t, err)
		select {
		case line := <-heard:
			require.Equal(t, "hello station\n", line)
			return
		case <-time.After(100 * time.Millisecond):
		case <-end:
			t.Fatal("the program does not hear the container")
		}
	}
}

// stationProcess is a running program.
type stationProcess struct {
	cmd  *exec.Cmd
	in   io.WriteCloser
	out  *bufio.Reader
	errs bytes.Buffer
}

// start starts a program on a host as an ordinary user, if this one may do that, and otherwise as an ordinary user already.
func startStation(t *testing.T, h *demo.Host, name string, args ...string) *stationProcess {
	cmd := exec.Command(name, args...)
	cmd.Dir = filepath.Dir(name) // the checkout may be private
	p := &stationProcess{cmd: cmd}
	cmd.Env, cmd.Stderr = append(os.Environ(), "PASSWORD="+stationPassword, "IPV6=1"), &p.errs
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if labtest.CanSwitchUser() {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	p.in, p.out = in, bufio.NewReader(out)
	started := make(chan error)
	done := make(chan struct{})
	go func() { // Pdeathsig is about the thread that has started the program
		goruntime.LockOSThread()
		started <- h.Do(cmd.Start)
		<-done
	}()
	require.NoError(t, <-started)
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		close(done)
	})
	return p
}
