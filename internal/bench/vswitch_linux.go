package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/lab/toolbox"
	"github.com/overweave/overweave/odp"
)

// startVswitch starts the daemons of Open vSwitch with a learning bridge. Their sockets and files are in a
// temporary folder, so that the system's daemons are not affected.
func startVswitch(ctx context.Context, p *pair) (cpuClock, error) {
	// Before it has seen ten seconds of the monotonic clock, ovs-vswitchd counts no CPUs and starts no handler thread.
	if err := backoff.Sleep(ctx, 11*time.Second-odp.MonotonicTime()); err != nil {
		return nil, err
	}
	dir := p.dir
	run := func(ctx context.Context, args ...string) error {
		cmd := p.hosts[0].Command(ctx, args[0], args[1:]...)
		cmd.Env = append(os.Environ(), "OVS_RUNDIR="+dir, "OVS_DBDIR="+dir, "OVS_LOGDIR="+dir)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w: %.300s", args, err, out)
		}
		return nil
	}
	p.add(func() error {
		for _, daemon := range []string{"ovs-vswitchd", "ovsdb-server"} {
			_ = run(context.Background(), "ovs-appctl", "-t", daemon, "exit") // it may not have started
		}
		return nil
	})
	db := filepath.Join(dir, "bench.db")
	for _, args := range [][]string{
		{"ovsdb-tool", "create", db, toolbox.FindFile("/usr/share/openvswitch/vswitch.ovsschema")},
		{"ovsdb-server", "--remote=punix:" + filepath.Join(dir, "db.sock"), "--pidfile", "--detach", db},
		{"ovs-vsctl", "--no-wait", "init"},
		{"ovs-vswitchd", "--pidfile", "--detach", "--log-file"},
		{"ovs-vsctl", "add-br", missBridge, "--", "add-port", missBridge, missInPort, "--", "add-port", missBridge, missOutPort},
	} {
		if err := run(ctx, args...); err != nil {
			return nil, err
		}
	}
	text, err := os.ReadFile(filepath.Join(dir, "ovs-vswitchd.pid"))
	if err != nil {
		return nil, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return func() time.Duration { return processCPU(pid) }, err
}
