package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	goruntime "runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestTutorial runs the commands of docs/guides/tutorial.md as they are printed.
func TestTutorial(t *testing.T) {
	programs := map[string]string{
		"weaver": weaverPath(t), "ip": labtest.RequireTool(t, "ip", "iproute2"), "ping": labtest.RequireTool(t, "ping", "iputils-ping"),
	}
	t.Parallel()
	dir := labtest.TempDir(t)
	prelude := `sysctl() { echo "${2#*=}" > "/proc/sys/$(echo "${2%=*}" | tr . /)"; }; PATH=` + dir + `:$PATH; `
	for name, path := range programs {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), fmt.Appendf(nil, "#!/bin/sh\nexec %q \"$@\"\n", path), 0o755))
	}
	l := labtest.New(t)
	lan, err := l.Switch("underlay")
	require.NoError(t, err)
	hosts := map[string]*shellHost{}
	for i, name := range []string{"host1", "host2"} {
		h, err := l.Host(name)
		require.NoError(t, err)
		_, err = lan.Join(h, netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", i+1)))
		require.NoError(t, err)
		hosts[name] = newShellHost(t, h, name)
	}
	run := func(host, line string) (string, error) {
		var out strings.Builder
		cmd := exec.Command("/bin/sh", "-c", prelude+line)
		cmd.Stdout, cmd.Stderr = &out, &out
		err := hosts[host].do(cmd.Run)
		return out.String(), err
	}

	text, err := os.ReadFile("../../../../docs/guides/tutorial.md")
	require.NoError(t, err)
	var daemons []*exec.Cmd
	var transcript string
	for _, m := range regexp.MustCompile(`(?m)^    (host\d)# (.*)$`).FindAllStringSubmatch(string(text), -1) {
		host, line := m[1], strings.ReplaceAll(m[2], "/root/", dir+"/") // both hosts share the password file
		if !strings.HasPrefix(line, "weaver launch") {
			out, err := run(host, line)
			require.NoError(t, err, "%s# %s\n%s", host, line, out)
			transcript += out
			continue
		}
		daemon := exec.CommandContext(t.Context(), "/bin/sh", "-c", prelude+"exec "+line)
		daemon.Stderr = t.Output()
		require.NoError(t, hosts[host].do(daemon.Start))
		t.Cleanup(func() { _ = daemon.Wait() })
		daemons = append(daemons, daemon)
		waitFor(t, func() bool { // the reader needs a moment to open the next terminal
			out, err := run(host, "weaver status connections")
			return err == nil && (host == "host1" || strings.Contains(out, "established"))
		})
	}
	require.Contains(t, transcript, "PING web.weave.local")
	for _, daemon := range daemons {
		require.NoError(t, daemon.Process.Signal(os.Interrupt))
		require.NoError(t, daemon.Wait())
	}
	for host := range hosts {
		out, err := run(host, "weaver reset && ls /etc/netns")
		require.NoError(t, err, out)
		require.NotRegexp(t, "web|client", out)
	}
}

// fromManual returns the first submatch of an expression in a page of the manual.
func fromManual(t *testing.T, page, expression string) string {
	t.Helper()
	text, err := os.ReadFile("../../../../" + page)
	require.NoError(t, err)
	match := regexp.MustCompile(expression).FindSubmatch(text)
	require.NotNil(t, match, "%s has no %s", page, expression)
	return string(match[1])
}

// fromReadme returns the README's command that has the given beginning.
func fromReadme(t *testing.T, start string) string {
	t.Helper()
	return fromManual(t, "README.md", `(?m)^    (`+regexp.QuoteMeta(start)+`.*)$`)
}

// A shellHost is a host with its own name, /etc, /run and /var/lib, so that commands can use their default paths.
type shellHost struct {
	calls   chan func() error
	results chan error
}

func newShellHost(t *testing.T, h *lab.Host, name string) *shellHost {
	s := &shellHost{make(chan func() error), make(chan error)}
	go func() {
		goruntime.LockOSThread() // the thread ends with this goroutine, and its namespaces do too
		for call := range s.calls {
			s.results <- h.Do(call)
		}
	}()
	t.Cleanup(func() { close(s.calls) })
	require.NoError(t, s.do(func() error { return syscall.Unshare(syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS) }))
	require.NoError(t, s.do(func() error { return syscall.Sethostname([]byte(name)) }))
	require.NoError(t, s.do(func() error { return syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "") }))
	for _, dir := range []string{"/etc", "/run", "/var/lib"} {
		require.NoError(t, s.do(func() error { return syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=755") }))
	}
	for file, text := range map[string]string{
		"/etc/resolv.conf": "nameserver 127.0.0.53\n", "/etc/nsswitch.conf": "hosts: files dns\n", "/etc/machine-id": name + "\n",
	} {
		require.NoError(t, s.do(func() error { return os.WriteFile(file, []byte(text), 0o644) }))
	}
	return s
}

// do calls f on the thread that is in the host's namespaces.
func (s *shellHost) do(f func() error) error {
	s.calls <- f
	return <-s.results
}
