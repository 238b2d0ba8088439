package systemdunit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

// Dir is the directory for the administrator's units.
const Dir = "/etc/systemd/system"

// ErrNoSystemd means that the host was booted with another init system.
var ErrNoSystemd = errors.New("this host does not run systemd")

// ErrNotRoot means that the user lacks the privileges to manage units.
var ErrNotRoot = errors.New("only root can manage systemd units; run the command with sudo")

// Available returns an error unless this process can have systemd start a daemon in the network
// namespace of this process.
func Available() error {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return ErrNoSystemd
	}
	if os.Geteuid() != 0 {
		return ErrNotRoot
	}
	own, errOwn := os.Readlink("/proc/self/ns/net")
	init, errInit := os.Readlink("/proc/1/ns/net")
	if err := errors.Join(errOwn, errInit); err != nil {
		return err
	}
	if own != init {
		return errors.New("systemd runs in another network namespace than this command")
	}
	return nil
}

// Systemctl runs systemctl. The error includes its output.
func Systemctl(ctx context.Context, args ...string) error {
	_, err := systemctl(ctx, args...)
	return err
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w: %s", args[0], err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}

// Journal writes the messages that journalctl selects with the given arguments to out.
func Journal(ctx context.Context, out io.Writer, args ...string) error {
	_ = exec.CommandContext(ctx, "journalctl", "--sync").Run() // otherwise the last messages may be missing
	cmd := exec.CommandContext(ctx, "journalctl", append([]string{"--quiet", "--output=cat"}, args...)...)
	cmd.Stdout = out
	return cmd.Run()
}

// State is the state of a unit.
type State struct {
	File     string   // path of the unit file, or empty if there is no such unit
	Command  string   // describes ExecStart, with the command line before the expansion of variables
	Env      string   // the variables of Environment=, as quoted words
	EnvFiles []string // the paths in EnvironmentFile=
	DropIns  []string // the paths of the drop-ins that systemd has loaded
	Outdated bool     // a file has changed since systemd has loaded it
	Enabled  bool     // the unit starts at boot
	Running  bool     // the unit was not stopped; it may be waiting for a restart
	Failed   bool     // the last run ended with an error
	PID      int      // ID of the main process, or 0
	Restarts int      // number of automatic restarts
}

// Show returns the state of the named unit.
func Show(ctx context.Context, name string) (st State, err error) {
	const properties = "FragmentPath,ExecStart,Environment,EnvironmentFiles,DropInPaths,NeedDaemonReload," +
		"UnitFileState,ActiveState,Result,MainPID,NRestarts"

	out, err := systemctl(ctx, "show", "--property="+properties, name)
	for line := range strings.Lines(out) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), "="); key {
		case "FragmentPath":
			st.File = value
		case "ExecStart":
			st.Command = value
		case "Environment":
			st.Env = value
		case "EnvironmentFiles":
			path, _, _ := strings.Cut(value, " (ignore_errors=")
			st.EnvFiles = append(st.EnvFiles, path)
		case "DropInPaths":
			st.DropIns = strings.Fields(value)
		case "NeedDaemonReload":
			st.Outdated = value == "yes"
		case "UnitFileState":
			st.Enabled = value == "enabled"
		case "ActiveState":
			st.Running = value != "inactive" && value != "failed"
		case "Result":
			st.Failed = value != "success"
		case "MainPID":
			st.PID, _ = strconv.Atoi(value)
		case "NRestarts":
			st.Restarts, _ = strconv.Atoi(value)
		}
	}
	return st, err
}

// AwaitsActivation reports whether a service is stopped or stopping while systemd listens on its socket.
// A connection to that socket would start the service again. name has no suffix, as in "docker".
func AwaitsActivation(ctx context.Context, name string) bool {
	// The command fails if a unit is not active, but still prints both states.
	out, _ := exec.CommandContext(ctx, "systemctl", "is-active", name+".socket", name+".service").Output()
	states := strings.Fields(string(out))
	if len(states) != 2 || states[0] != "active" {
		return false
	}

	return slices.Contains([]string{"deactivating", "inactive", "failed"}, states[1])
}
