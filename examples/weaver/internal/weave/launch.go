package weave

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/examples/weaver/internal/background"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	defaultRange = "10.32.0.0/12"
	pollFor      = 100 * time.Millisecond
)

// launch starts the daemon in the background, waits until it answers, and prints an ID: 64 hexadecimal digits that stay the same as
// long as the peer has the same name.
func (c *Command) launch(ctx context.Context, args []string) error {
	o, err := parseLaunch(args, c.Supported)
	if err != nil {
		return err
	}
	if c.Service.State(ctx).Running {
		return failure{exitRunning, fmt.Sprintf("%s is already running; you can stop it with 'weave stop'.", c.Service.Name)}
	}
	if o.given["replace-weave-net"] { // Weave Net answers on the usual address until our daemon has replaced it
		c.useControlSocket(c.socket())
	} else if _, err := c.Client.WeaveNet(ctx, http.MethodGet, "/status"); err == nil {
		return failure{exitFailure, "Weave Net is already running"}
	}
	if err := c.checkRange(o); err != nil {
		return err
	}
	for _, name := range o.ignored {
		fmt.Fprintf(c.Err, "Option %s has no effect: this daemon has no such option\n", dashes(name))
	}
	job := background.Job{Args: c.daemonArgs(o), Env: background.Environment(), Restart: !o.once}
	if o.password != "" {
		job.Env = append(job.Env, "WEAVE_PASSWORD="+o.password)
	}
	if err := c.check(ctx, job); err != nil {
		return failure{exitFailure, "ERROR: the daemon was not started: " + err.Error()}
	}

	if err := c.Service.Start(ctx, job); err != nil {
		return err
	}
	return c.awaitDaemon(ctx)
}

// restart restarts the daemon with its job, which an earlier release may have written.
func (c *Command) restart(ctx context.Context) error {
	if job, err := c.Service.Job(); err == nil { // Restart explains a missing job
		if err := c.check(ctx, job); err != nil {
			return failure{exitFailure, "ERROR: the daemon was not restarted: " + err.Error() +
				"\nTo change its options, run 'weave stop' and 'weave launch'."}
		}
	}

	if err := c.Service.Restart(ctx); err != nil {
		return err
	}
	return c.awaitDaemon(ctx)
}

func (c *Command) check(ctx context.Context, job background.Job) error {
	if c.Check == nil {
		return nil
	}
	return c.Check(ctx, job)
}

// daemonArgs returns the arguments for the daemon, with the defaults of Weave Net.
func (c *Command) daemonArgs(o launchOptions) []string {
	args := []string{"launch", "--ipalloc-range=" + o.subnets, "--launch-id=" + rand.Text()}
	add := func(name, value string) {
		if _, given := o.given[name]; value != "" && !given {
			args = append(args, dashes(name)+"="+value)
		}
	}
	args = append(args, "--port="+cmp.Or(o.port, c.getenv("WEAVE_PORT"), "6783"))
	if o.chosen {
		args = append(args, "--ipalloc-allow-overlap") // launch has printed a warning
	}
	add("db-prefix", strings.TrimSuffix(c.Service.Dir, "/")+"/")
	if !o.given["http-addr"] {
		args = append(args, "--weave-addr="+cmp.Or(c.getenv("WEAVE_HTTP_ADDR"), defaultAddr))
	}
	args = append(args, "--http-addr="+c.socket())
	add("status-addr", cmp.Or(c.getenv("WEAVE_STATUS_ADDR"), defaultStatus))
	if c.getenv("WEAVE_NO_FASTDP") != "" {
		o.add("no-fastdp", "", false, c.Supported)
	}
	if mtu := c.getenv("WEAVE_MTU"); mtu != "" || !o.given["no-fastdp"] {
		add("mtu", mtu)
	} else {
		add("mtu", largestMTU)
	}
	if c.getenv("WEAVE_NO_BRIDGED_FASTDP") != "" {
		o.add("no-bridged-fastdp", "", false, c.Supported)
	}
	if addr, err := c.dockerBridge(); err == nil && !o.given["no-dns"] {
		add("dns-listen-address", addr+":53")
	}
	if path, err := filepath.EvalSymlinks("/etc/resolv.conf"); err == nil {
		add("resolv-conf", path)
	}
	if c.custom() && !o.given["import"] {
		args = append(args, "--import=") // the data of Weave Net belongs to the default folder
	}
	for _, service := range []string{"plugin", "proxy"} {
		if _, given := o.given[service]; c.Supported(service) && !given && !c.custom() { // Docker knows only one daemon
			args = append(args, "--"+service)
		}
	}
	return append(append(args, o.args...), o.peers...)
}

// custom reports whether WEAVE_DIR names another folder than the default. Several hosts may share its file system then.
func (c *Command) custom() bool { return filepath.Clean(c.Service.Dir) != filepath.Clean(defaultDir) }

// socket returns the path of the daemon's control socket.
func (c *Command) socket() string {
	if c.custom() {
		return filepath.Join(c.Service.Dir, "weaver.sock")
	}
	return api.DefaultSocket
}

// checkRange looks for a route of the host that overlaps with the address range.
func (c *Command) checkRange(o launchOptions) error {
	p, err := netip.ParsePrefix(o.subnets)
	if err != nil {
		return nil // there is none, or the daemon explains what is wrong
	}
	route, err := device.Overlap(p, c.Bridge)
	to, _, found := strings.Cut(route, " ")
	if err != nil || !found {
		return err
	}
	text := fmt.Sprintf("Network %s overlaps with existing route %s on host", p, to)
	if !o.chosen {
		return failure{exitFailure, fmt.Sprintf("%s\nERROR: Default --ipalloc-range %s overlaps with existing route on host.\n"+
			"You must pick another range and set it on all hosts.", text, p)}
	}
	fmt.Fprintf(c.Err, "%s\nWARNING: Specified --ipalloc-range %s overlaps with existing route on host.\n", text, p)
	return nil
}

// awaitDaemon waits until the daemon answers, and prints its ID. If it ends meanwhile, it is not started again.
func (c *Command) awaitDaemon(ctx context.Context) error {
	for {
		c.findDaemon(ctx) // --http-addr may have moved Weave Net's API
		name, err := c.Report(ctx, "{{.Router.Name}}")
		if err == nil {
			fmt.Fprintf(c.Out, "%x\n", sha256.Sum256([]byte(c.Service.Name+" "+name)))
			return nil
		}
		if st := c.Service.State(ctx); !st.Running || st.Restarts > 0 || !st.Restart && st.PID == 0 {
			var log strings.Builder
			err := errors.Join(c.Service.Stop(ctx), c.Service.Log(ctx, &log, false))
			lines := strings.Split(strings.TrimSpace(log.String()), "\n")
			for _, text := range lines[max(0, len(lines)-3):] {
				fmt.Fprintln(c.Err, text)
			}
			return errors.Join(failure{exitFailure, "The weave container has died. Consult the container logs for further details."}, err)
		}
		if err := backoff.Sleep(ctx, pollFor); err != nil {
			return errors.Join(err, c.Service.Stop(context.WithoutCancel(ctx)))
		}
	}
}

// stop ends the daemon. Containers stay attached.
func (c *Command) stop(ctx context.Context) error {
	if !c.Service.State(ctx).Running {
		fmt.Fprintln(c.Err, "Weave is not running (ignore on Kubernetes).")
		return nil
	}
	if current := c.getenv("DOCKER_HOST"); current != "" {
		if proxy, ok, err := c.proxyAddress(ctx); err == nil && ok && proxy == current {
			fmt.Fprintln(c.Out, "WARNING: DOCKER_HOST is the address of the proxy, which ends now; run 'eval $(weave env --restore)'")
		}
	}
	return errors.Join(c.Service.Stop(ctx), c.retire(ctx))
}

func (c *Command) retire(ctx context.Context) error {
	if c.Retire == nil {
		return nil
	}
	return c.Retire(ctx, c.socket())
}

// daemon replaces what users of Weave Net do with the container of the daemon.
func (c *Command) daemon(ctx context.Context, args []string) error {
	switch what := strings.Join(args, " "); what {
	case "pid":
		st := c.Service.State(ctx)
		if st.PID == 0 {
			return failure{exitStopped, c.Service.Name + " container is not running."}
		}
		fmt.Fprintln(c.Out, st.PID)
		return nil
	case "restart":
		return c.restart(ctx)
	case "log", "log -f":
		return c.Service.Log(ctx, c.Out, what != "log")
	}
	return errUsage
}

// removeFiles removes the files of the daemon, and those from which it would import the data of Weave Net again. The directory w stays, since
// containers that were created through the proxy cannot start without it.
func (c *Command) removeFiles() error {
	var errs []error
	for _, name := range []string{"weaver.db", "ipam.db", "ipam6.db", "names.cache", "set-aside.json", "policies.json", "min-security"} {
		if err := os.Remove(filepath.Join(c.Service.Dir, name)); !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	if !c.custom() {
		errs = append(errs, daemon.RemoveWeaveNet())
	}
	return errors.Join(errs...)
}
