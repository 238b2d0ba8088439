package e2e

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestWatchAndTop checks the events of a cluster and the rates of a stream in it.
func TestWatchAndTop(t *testing.T) {
	t.Parallel()
	labtest.Require(t)
	ctx, c := newCluster(t, "", "--mode", "bridge")
	first, second := c.Hosts[0], c.Hosts[1]
	require.NoError(t, first.Launch(ctx))
	watch := exec.CommandContext(ctx, weaverPath(t), "watch", "--all", "--http-addr", first.Socket())
	out, err := watch.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, watch.Start())
	lines := bufio.NewScanner(out)
	requireEvent := func(kind events.Kind, text string) {
		t.Helper()
		for {
			require.True(t, lines.Scan())
			var e events.Event
			require.NoError(t, json.Unmarshal(lines.Bytes(), &e), lines.Text())
			if e.Kind == kind && strings.Contains(e.Text, text) {
				return
			}
		}
	}
	require.NoError(t, second.Launch(ctx))
	requireEvent(events.KindHost, "host2 joined the cluster")
	requireEvent(events.KindLink, "link to host2 uses sleeve2, unencrypted")
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	requireEvent(events.KindContainer, "c1 is attached 10.")

	l, err := second.Container.Listen("tcp4", netip.AddrPortFrom(second.Address.Addr(), 0).String())
	require.NoError(t, err)
	defer l.Close()
	conn, err := first.Container.DialContext(ctx, "tcp4", l.Addr().String())
	require.NoError(t, err)
	go func() {
		in, err := l.Accept()
		if err == nil {
			_, _ = io.Copy(io.Discard, in)
		}
	}()
	go func() {
		for err := error(nil); err == nil; { // until the connection is closed
			_, err = conn.Write(make([]byte, 1<<16))
		}
	}()
	hostRow, containerRow := regexp.MustCompile(`(?m)^host2 +sleeve2 +[\d.]+ [MG]bit/s`), regexp.MustCompile(`(?m)^c1 +10\.[\d.]+ +[\d.]+ [MG]bit/s`)
	waitFor(t, func() bool { // the stream can stall for a whole interval
		rates, errs, code := weaver(t, first, "top", "--interval", "1s")
		require.Zero(t, code, errs)
		t.Log(rates)
		return hostRow.MatchString(rates) && containerRow.MatchString(rates)
	})
	require.NoError(t, conn.Close())
	require.NoError(t, second.Kill())
	requireEvent(events.KindHost, "host2 left the cluster")
	require.NoError(t, watch.Process.Signal(os.Interrupt))
	require.NoError(t, watch.Wait())
}

// TestDemoPage opens the page of a demo, as root and as an ordinary user, whose cluster is in a network that browsers do not reach.
func TestDemoPage(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)
	for _, user := range []string{"root", "nobody"} {
		t.Run(user, func(t *testing.T) {
			program, dir := weaverPath(t), labtest.TempDir(t)
			t.Setenv("TMPDIR", dir)
			var attributes *syscall.SysProcAttr
			if user == "nobody" {
				labtest.RequireUsers(t)
				program = labtest.PublicProgram(t, program)
				require.NoError(t, os.Chmod(dir, 0o777))
				attributes = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
			}
			cmd := exec.Command(program, "demo", "--ui", "--seconds", "1", "--timeout", "10m")
			cmd.Dir, cmd.SysProcAttr = dir, attributes
			stderr, err := cmd.StderrPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			var url, text string
			for lines := bufio.NewScanner(stderr); url == "" && lines.Scan(); text += lines.Text() + "\n" {
				url = regexp.MustCompile(`http://127\.0\.0\.1:\d+/\?token=\w+`).FindString(lines.Text())
			}
			if url == "" && strings.Contains(text, lab.ErrNotPermitted.Error()) {
				labtest.Unavailable(t, lab.ErrNotPermitted)
			}
			require.NotEmpty(t, url, text)
			jar, err := cookiejar.New(nil)
			require.NoError(t, err)
			client := http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}
			r, err := client.Get(url)
			require.NoError(t, err)
			page, err := io.ReadAll(r.Body)
			require.NoError(t, err)
			require.NoError(t, r.Body.Close())
			require.Contains(t, string(page), "<title>Overweave</title>")
			require.NoError(t, cmd.Process.Signal(os.Interrupt))
			_, _ = io.Copy(io.Discard, stderr)
			require.NoError(t, cmd.Wait())
			left, err := filepath.Glob(filepath.Join(dir, "weaver-demo*"))
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}
}
