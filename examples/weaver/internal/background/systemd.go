package background

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
)

// unit runs a service as a unit of systemd. The unit is enabled if the job is to be restarted, so that the daemon also runs after the
// host has rebooted.
type unit struct{ Service }

// unitMark is the first line of our units.
const unitMark = `# written by "weave launch"`

func (u unit) file() string { return filepath.Join(systemdunit.Dir, u.Name+".service") }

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
	text := systemdunit.Derive(program,
		fmt.Sprintf("ExecStart=%s %s --once %s", systemdunit.Quote(program), Command, systemdunit.Quote(u.Dir)),
		"Restart="+policy,
		fmt.Sprintf("TimeoutStopSec=%.0f", ShutdownTime.Seconds()),
		// The job has its own settings, and its directory and password file may be anywhere.
		"EnvironmentFile=", "StateDirectory=", "StateDirectoryMode=", "ProtectSystem=",
	)

	// The preparation runs without an environment file to check, so its failure does not matter. systemd
	// ignores a whole command that has the prefix "-" twice.
	text = strings.NewReplacer(systemdunit.EnvironmentFile, os.DevNull, "\nExecStartPre=/", "\nExecStartPre=-/").Replace(text)
	return unitMark + "\n" + text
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
	if err := atomicfile.Write(u.file(), []byte(u.text(self, job.Restart)), 0o644); err != nil {
		return err
	}
	if err := systemdunit.Systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	return u.restart(ctx)
}

func (u unit) stop(ctx context.Context) error {
	if _, err := os.Stat(u.file()); err != nil {
		return ignoreMissing(err)
	}
	return systemdunit.Systemctl(ctx, "disable", "--quiet", "--now", u.Name)
}

func (u unit) restart(ctx context.Context) error {
	if job, err := u.Job(); err != nil {
		return err
	} else if job.Restart { // otherwise it does not start at boot either
		if err := systemdunit.Systemctl(ctx, "enable", "--quiet", u.Name); err != nil {
			return err
		}
	}
	err := systemdunit.Systemctl(ctx, "restart", u.Name)
	if err == nil {
		return nil
	}
	if st, _ := systemdunit.Show(ctx, u.Name); st.Failed || st.Restarts > 0 {
		return nil // as under the supervisor, the state and the log tell the caller that the daemon exited
	}
	return err
}

func (u unit) remove(ctx context.Context) error {
	if err := os.Remove(u.file()); err != nil {
		return ignoreMissing(err)
	}
	return systemdunit.Systemctl(ctx, "daemon-reload")
}

func (u unit) state(ctx context.Context) State {
	st, _ := systemdunit.Show(ctx, u.Name) // without an answer, the unit counts as stopped
	return State{Running: st.Running, PID: st.PID, Restarts: st.Restarts}
}

func (u unit) log(ctx context.Context, out io.Writer, follow bool) error {
	// Unlike --unit, this match omits systemd's own messages, which would hide the daemon's last lines.
	args := []string{"_SYSTEMD_UNIT=" + u.Name + ".service"}
	if follow {
		args = append(args, "--lines=all", "--follow")
	}
	err := systemdunit.Journal(ctx, out, args...)
	if ctx.Err() != nil {
		return nil
	}
	return err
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
