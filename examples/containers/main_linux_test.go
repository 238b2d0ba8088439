package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// actVariable makes the test binary act as the daemon.
const actVariable = "CONTAINERS_TEST_ACT"

func TestMain(m *testing.M) {
	if os.Getenv(actVariable) != "" {
		main()
		return
	}
	labtest.Main(m)
}

// TestOwnModule checks that the example works outside the SDK, where it cannot import internal packages.
func TestOwnModule(t *testing.T) {
	labtest.Heavy(t)
	dir := t.TempDir()
	require.NoError(t, buildCopy(dir))
	twoHosts(t, filepath.Join(dir, "daemon"), "secret", bestOverlay())
}

// buildCopy builds a copy of main.go in a module of its own. The module starts with the SDK's
// requirements, so that the build needs no network.
func buildCopy(dir string) error {
	root, err := filepath.Abs("../..")
	if err != nil {
		return err
	}
	for _, path := range []string{"main.go", "../../go.mod", "../../go.sum"} {
		data, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, filepath.Base(path)), data, 0o644)
		}
		if err != nil {
			return err
		}
	}
	const sdk = "github.com/overweave/overweave"
	for _, args := range [][]string{
		{"mod", "edit", "-module=example.org/daemon", "-require=" + sdk + "@v0.0.0", "-replace=" + sdk + "=" + root},
		{"build", "-buildvcs=false", "-o", "daemon", "."},
	} {
		cmd := exec.Command("go", args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=off")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("go %s: %w\n%s", args[0], err, out)
		}
	}
	return nil
}

func TestFitsOnTwoPages(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	require.LessOrEqual(t, strings.Count(string(source), "\n"), 99)
}

// self is the path of the test binary.
const self = "/proc/self/exe"

// bestOverlay returns the overlay that an encrypted cluster uses on this kernel.
func bestOverlay() string {
	if lab.Missing(lab.OpenVSwitch, lab.ESP) != nil {
		return "sleeve2"
	}
	return "fastdp2"
}

func TestThisKernel(t *testing.T) {
	labtest.Require(t)
	twoHosts(t, self, "secret", bestOverlay())
}

func TestFastdp(t *testing.T) {
	if labtest.RequireOpenVSwitch(t) {
		twoHosts(t, self, "", "fastdp2")
	}
}

func TestNeedsPassword(t *testing.T) {
	t.Setenv("WEAVER_INSECURE", "")
	require.ErrorContains(t, run(t.Context(), nil, ""), "PASSWORD is not set")
}

func TestEncryptedFastdp(t *testing.T) {
	if labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		twoHosts(t, self, "secret", "fastdp2")
	}
}

func twoHosts(t *testing.T, program, password, overlay string) {
	labtest.RequireTAP(t)
	l := labtest.New(t)
	a, b := newDaemon(t, l, "a", password), newDaemon(t, l, "b", password)
	a.program, b.program = program, program
	_, err := l.Link(a.host, b.host, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)
	a.start()
	stop := b.start("192.0.2.1")

	client, err := a.host.Container("client")
	require.NoError(t, err)
	serverLab := labtest.New(t)
	server, err := serverLab.Host("server")
	require.NoError(t, err)
	a.request("PUT", "/client?netns="+client.Path())
	addr := netip.MustParsePrefix(b.request("PUT", "/server?netns="+server.Path())).Addr()
	answers := func() bool { return ping(t, client, addr) }
	eventually(t, "the ping is answered", answers)
	uses := regexp.MustCompile(`(?i)"overlay":"` + overlay + `"`)
	eventually(t, "the link uses "+overlay, func() bool { return uses.MatchString(a.request("GET", "/")) && answers() })

	stop()
	b.start("192.0.2.1")
	eventually(t, "the container is still attached after a restart", answers)
	require.Contains(t, b.request("GET", "/"), addr.String()+"/12")

	a.request("DELETE", "/client")
	require.False(t, answers())
	require.NoError(t, serverLab.Close())
	eventually(t, "the exit of the container is noticed", func() bool { return strings.Contains(b.request("GET", "/"), `"Unplugged":true`) })
	b.request("DELETE", "/server")
	require.NotContains(t, b.request("GET", "/"), addr.String()+"/12")
}

// ping reports whether an ICMP echo request is answered within a second.
func ping(t *testing.T, from *lab.Namespace, to netip.Addr) bool {
	conn, err := from.ListenPacket("ip4:icmp", "0.0.0.0")
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Second)))
	request := []byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0} // type, code, checksum, identifier, sequence number
	if _, err := conn.WriteTo(request, &net.IPAddr{IP: to.AsSlice()}); err != nil {
		return false
	}
	reply := make([]byte, 64)
	_, sender, err := conn.ReadFrom(reply)
	return err == nil && reply[0] == 0 && sender.String() == to.String()
}

func eventually(t *testing.T, what string, f func() bool) {
	t.Helper()
	require.Eventually(t, f, time.Minute, 100*time.Millisecond, what)
}

type daemon struct {
	program       string
	t             *testing.T
	host          *lab.Host
	dir, password string
}

func newDaemon(t *testing.T, l *lab.Lab, name, password string) daemon {
	host, err := l.Host(name)
	require.NoError(t, err)
	dir := labtest.TempDir(t)
	return daemon{t: t, host: host, dir: dir, password: password}
}

func (d daemon) dial(context.Context, string, string) (net.Conn, error) {
	return net.Dial("unix", filepath.Join(d.dir, "containers.sock"))
}

func (d daemon) start(peers ...string) (stop func()) {
	cmd := d.host.Command(context.Background(), d.program, peers...)
	cmd.Dir, cmd.Env, cmd.Stderr = d.dir, append(os.Environ(), actVariable+"=1", "WEAVER_INSECURE=1", "PASSWORD="+d.password), d.t.Output()
	require.NoError(d.t, cmd.Start())
	eventually(d.t, "the daemon listens", func() bool {
		conn, err := d.dial(d.t.Context(), "", "")
		return err == nil && conn.Close() == nil
	})
	return func() {
		require.NoError(d.t, cmd.Process.Signal(os.Interrupt))
		require.NoError(d.t, cmd.Wait())
	}
}

func (d daemon) request(method, path string) string {
	req, err := http.NewRequestWithContext(d.t.Context(), method, "http://host"+path, nil)
	require.NoError(d.t, err)
	resp, err := (&http.Transport{DialContext: d.dial, DisableKeepAlives: true}).RoundTrip(req)
	require.NoError(d.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(d.t, err)
	require.Equal(d.t, http.StatusOK, resp.StatusCode, "%s", body)
	return strings.TrimSpace(string(body))
}
