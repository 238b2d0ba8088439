package background

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/file"
	"github.com/overweave/overweave/internal/format/textfile"
)

// unitDir is the folder for units of the administrator.
const unitDir = "/etc/systemd/system"

// unit runs a service as a unit of systemd. The unit is enabled if the job is to be restarted, so that the daemon also runs after the
// host has rebooted.
type unit struct{ Service }

// unitMark is the first line of our units.
const unitMark = `# written by "weave launch"`

func (u unit) file() string { return filepath.Join(unitDir, u.Name+".service") }

// isForeign reports whether the administrator has a unit of the same name, such as one that calls "weave launch".
func (u unit) isForeign() bool {
	text, err := textfile.ReadRegular(u.file(), maxFile)
	return err == nil && !strings.HasPrefix(string(text), unitMark)
}

// text returns the unit. The job is in a file for root alone, since it may contain a password.
func (u unit) text(program string, restart bool) string {
	policy := "no"
	if restart {
		policy = "always"
	}
	return fmt.Sprintf(unitMark+`
[Unit]
Description=Overweave container network
Documentation=https://github.com/overweave/overweave
After=network.target nss-lookup.target
Before=docker.service podman-restart.service nomad.service
StartLimitIntervalSec=0

[Service]
ExecStart=%s %s --once %s
Restart=%s
RestartSec=1
KillMode=process
TimeoutStopSec=%d
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
`, quote(program), Command, quote(u.Dir), policy, int(ShutdownTime.Seconds()))
}

// quote returns a word for a command line in a unit.
func quote(word string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `%`, `%%`, `$`, `$$`).Replace(word) + `"`
}

func (u unit) start(ctx context.Context) error {
	job, err := u.Job()
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := file.Write(u.file(), []byte(u.text(self, job.Restart)), 0o644); err != nil {
		return err
	}
	if err := systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	if !job.Restart { // nor after the host has rebooted
		return systemctl(ctx, "start", u.Name)
	}
	return systemctl(ctx, "enable", "--quiet", "--now", u.Name)
}

func (u unit) stop(ctx context.Context) error {
	if _, err := os.Stat(u.file()); err != nil {
		return ignoreMissing(err)
	}
	return systemctl(ctx, "disable", "--quiet", "--now", u.Name)
}

func (u unit) restart(ctx context.Context) error {
	if job, err := u.Job(); err != nil {
		return err
	} else if job.Restart { // stop has disabled it
		if err := systemctl(ctx, "enable", "--quiet", u.Name); err != nil {
			return err
		}
	}
	return systemctl(ctx, "restart", u.Name)
}

func (u unit) remove(ctx context.Context) error {
	if err := os.Remove(u.file()); err != nil {
		return ignoreMissing(err)
	}
	return systemctl(ctx, "daemon-reload")
}

func (u unit) state(ctx context.Context) (st State) {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,MainPID,NRestarts", u.Name).Output()
	if err != nil {
		return st
	}
	for line := range strings.Lines(string(out)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), "="); key {
		case "ActiveState":
			st.Running = value == "active" || value == "activating" || value == "deactivating" || value == "reloading"
		case "MainPID":
			st.PID, _ = strconv.Atoi(value)
		case "NRestarts":
			st.Restarts, _ = strconv.Atoi(value)
		}
	}
	return st
}

func (u unit) log(ctx context.Context, out io.Writer, follow bool) error {
	args := []string{"--quiet", "--output=cat", "--unit", u.Name}
	if follow {
		args = append(args, "--lines=all", "--follow")
	}
	cmd := exec.CommandContext(ctx, "journalctl", args...)
	cmd.Stdout = out
	err := cmd.Run()
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func systemctl(ctx context.Context, args ...string) error {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput()
	if err != nil {
		return errors.Join(fmt.Errorf("systemctl %s: %w", args[0], err), errors.New(string(bytes.TrimSpace(out))))
	}
	return nil
}

// RunJob replaces this process with the job of the service in dir. The systemd unit calls it.
func RunJob(ctx context.Context, dir string) error {
	job, err := Service{Dir: dir}.Job()
	if err != nil {
		return err
	}
	cmd, err := job.command(ctx)
	if err != nil {
		return err
	}
	return syscall.Exec(cmd.Path, cmd.Args, cmd.Env)
}
