package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// hypervisorUser is the user ID of QEMU.
const hypervisorUser = 65534

// guestScript runs the commands that the test writes to the console. Debian's script for udhcpc ignores
// classless routes, so a wrapper records each event with the routes that udhcpc has decoded.
const guestScript = `
cat > /bin/event <<'EOF'
#!/bin/sh
/etc/udhcpc/default.script $1
echo "$1 $ip routes $staticroutes search $search" > /$interface
EOF
chmod +x /bin/event
while read -r command; do eval "$command"; echo "exit status $?"; done`

// A console is the serial console of a virtual machine that runs guestScript.
type console struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Scanner
}

// run runs a command that must succeed, and returns its output.
func (c console) run(command string) (output string) {
	c.t.Helper()
	_, err := fmt.Fprintln(c.in, command)
	require.NoError(c.t, err)
	return c.await(command)
}

func (c console) await(what string) (output string) {
	c.t.Helper()
	for c.out.Scan() {
		if _, status, done := strings.Cut(c.out.Text(), "exit status "); done {
			require.Equal(c.t, "0", status, "%s: %s", what, output)
			return output
		}
		output += c.out.Text() + "\n"
	}
	require.FailNow(c.t, "QEMU has exited or timed out", "%s: %s", what, output)
	return ""
}

// qemuArgs returns the arguments for QEMU from the output of "weaver attach --tap".
func qemuArgs(printed string) []string {
	return strings.Fields(regexp.MustCompile(`(?m)^QEMU +(.*)$`).FindStringSubmatch(printed)[1])
}

// A qemuProcess is a running QEMU.
type qemuProcess struct {
	console
	dir       string // its working directory, which holds its sockets
	kill      func()
	monitor   net.Conn // nil before the first QMP command
	responses *json.Decoder
}

// startQEMU starts QEMU on a host, as hypervisorUser and without capabilities.
func startQEMU(t *testing.T, host *lab.Namespace, args []string) *qemuProcess {
	dir := labtest.TempDir(t)
	command, err := lab.BusyboxVM(dir, "echo exit status 0"+guestScript)
	if err != nil {
		labtest.Unavailable(t, fmt.Errorf("a virtual machine with BusyBox: %w", err))
	}
	tools, err := toolbox.Root()
	require.NoError(t, err)
	require.NoError(t, os.Chown(dir, hypervisorUser, hypervisorUser))
	args = slices.Concat(command[1:], args, []string{"-qmp", "unix:monitor,server=on,wait=off"})
	public := filepath.Join(dir, "toolbox")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	qemu := exec.CommandContext(ctx, strings.Replace(command[0], tools, public, 1), args...)
	qemu.Dir, qemu.SysProcAttr = dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: hypervisorUser, Gid: hypervisorUser}}
	in, err := qemu.StdinPipe()
	require.NoError(t, err)
	out, err := qemu.StdoutPipe()
	require.NoError(t, err)
	qemu.Stderr = qemu.Stdout
	// QEMU gets a mount namespace that looks like a usual distribution: all users may run the program, which
	// is in root's cache here, and may open /dev/net/tun.
	labtest.WithEmptyDir(t, "/dev/net", func() {
		var ns netns.NsHandle
		if ns, err = netns.GetFromPath(host.Path()); err != nil {
			return
		}
		defer ns.Close()
		err = errors.Join(netns.Set(ns),
			unix.Mknod("/dev/net/tun", unix.S_IFCHR, int(unix.Mkdev(10, 200))), os.Chmod("/dev/net/tun", 0o666),
			os.Mkdir(public, 0o755), unix.Mount(tools, public, "", unix.MS_BIND, ""))
		if err == nil {
			err = qemu.Start()
		}
	})
	t.Cleanup(func() { cancel(); _ = qemu.Wait() })
	require.NoError(t, err)
	return &qemuProcess{console: console{t, in, bufio.NewScanner(out)}, dir: dir, kill: cancel}
}

// migrate starts QEMU on another host and moves the running guest there. It then kills q.
func (q *qemuProcess) migrate(host *lab.Namespace, cards []string) *qemuProcess {
	target := startQEMU(q.t, host, append(cards, "-incoming", "unix:migration"))
	require.Equal(q.t, "inmigrate", target.execute(`{"execute": "query-status"}`))
	q.execute(fmt.Sprintf(`{"execute": "migrate", "arguments": {"uri": "unix:%s/migration"}}`, target.dir))
	waitFor(q.t, func() bool {
		status := q.execute(`{"execute": "query-migrate"}`)
		require.NotEqual(q.t, "failed", status)
		return status == "completed"
	})
	waitFor(q.t, func() bool { return target.execute(`{"execute": "query-status"}`) == "running" })
	q.kill()
	return target
}

// execute runs a QMP command, and returns the "status" field of its result, if any.
func (q *qemuProcess) execute(command string) string {
	q.t.Helper()
	if q.monitor == nil {
		q.connect()
	}
	_, err := io.WriteString(q.monitor, command)
	if err != nil {
		q.await(command) // QEMU has exited, and its last output says why
	}
	require.NoError(q.t, err)

	for {
		var response struct {
			Return *struct{ Status string }
			Error  struct{ Desc string }
		}
		require.NoError(q.t, q.responses.Decode(&response), command)
		require.Empty(q.t, response.Error.Desc, command)
		if response.Return != nil { // otherwise it is an event
			return response.Return.Status
		}
	}
}

// connect opens the QMP session.
func (q *qemuProcess) connect() {
	waitFor(q.t, func() bool { // QEMU creates the socket while it starts
		var err error
		q.monitor, err = net.Dial("unix", filepath.Join(q.dir, "monitor"))
		return err == nil
	})
	q.t.Cleanup(func() { _ = q.monitor.Close() })
	q.responses = json.NewDecoder(q.monitor)
	var banner json.RawMessage
	require.NoError(q.t, q.responses.Decode(&banner))
	q.execute(`{"execute": "qmp_capabilities"}`)
}
