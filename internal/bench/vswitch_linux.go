package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/odp"
)

// vswitch is the daemons of Open vSwitch with a learning bridge. Their sockets and files are in a temporary folder, so that daemons of
// the system are not affected.
type vswitch struct {
	in  func(func() error) error // calls a function in the network namespace of the daemons
	dir string
	pid int // of ovs-vswitchd
}

// startVswitch starts the daemons, with missInPort and missOutPort as ports. The caller must call stop if there is no error.
func startVswitch(ctx context.Context, in func(func() error) error) (*vswitch, error) {
	if _, err := exec.LookPath("ovs-vswitchd"); err != nil {
		return nil, err
	}
	// Before it has seen ten seconds of the monotonic clock, ovs-vswitchd counts no CPUs and starts no handler thread.
	if err := pause(ctx, 11*time.Second-odp.MonotonicTime()); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "ovs")
	if err != nil {
		return nil, err
	}
	v := &vswitch{in: in, dir: dir}
	if err := v.start(ctx); err != nil {
		v.stop()
		return nil, err
	}
	return v, nil
}

func (v *vswitch) start(ctx context.Context) error {
	db := filepath.Join(v.dir, "bench.db")
	for _, args := range [][]string{
		{"ovsdb-tool", "create", db, lab.FindFile("/usr/share/openvswitch/vswitch.ovsschema")},
		{"ovsdb-server", "--remote=punix:" + filepath.Join(v.dir, "db.sock"), "--pidfile", "--detach", db},
		{"ovs-vsctl", "--no-wait", "init"},
		{"ovs-vswitchd", "--pidfile", "--detach", "--log-file"},
		{"ovs-vsctl", "add-br", missBridge, "--", "add-port", missBridge, missInPort, "--", "add-port", missBridge, missOutPort},
	} {
		if _, err := v.run(ctx, args...); err != nil {
			return err
		}
	}
	pid, err := os.ReadFile(filepath.Join(v.dir, "ovs-vswitchd.pid"))
	if err != nil {
		return err
	}
	v.pid, err = strconv.Atoi(strings.TrimSpace(string(pid)))
	return err
}

// run runs a program of Open vSwitch and returns its output.
func (v *vswitch) run(ctx context.Context, args ...string) (out []byte, err error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "OVS_RUNDIR="+v.dir, "OVS_DBDIR="+v.dir, "OVS_LOGDIR="+v.dir)
	if err := v.in(func() error { out, err = cmd.CombinedOutput(); return err }); err != nil {
		return nil, fmt.Errorf("%v: %w: %.300s", args, err, out)
	}
	return out, nil
}

// stop ends the daemons that run, also after an interrupt, and removes their files.
func (v *vswitch) stop() {
	for _, daemon := range []string{"ovs-vswitchd", "ovsdb-server"} {
		_, _ = v.run(context.Background(), "ovs-appctl", "-t", daemon, "exit")
	}
	_ = os.RemoveAll(v.dir)
}
