package weavenet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

const (
	// weaveContainer is the container in which the weave command runs Weave Net.
	weaveContainer = "weave"
	// exitPoll adds to the time for which containers are cut off, and each poll costs only a few system calls.
	exitPoll = 2 * time.Millisecond
	// releaseTime bounds the wait for the ports. The kernel closes the files of a killed process one by one, and
	// some of them take tens of milliseconds.
	releaseTime = 2 * time.Second
)

// Successor describes the daemon that is to replace Weave Net.
type Successor struct {
	Config      core.Config
	DockerAPI   string // as for [docker.Dial]
	Policies    bool   // the daemon enforces network policies
	FlowRecords bool
	// DryRun makes the checks of the daemon's start; see [core.DryRun].
	DryRun func() (core.Plan, error)
}

// ReplaceRunning ends a running Weave Net as late as possible, and returns true when the daemon can start in its
// place. It leaves Weave Net alone unless every check passes. It does nothing unless c.Replace is set and Weave Net
// has its data file open.
//
// Weave Net must be killed with SIGKILL. After SIGTERM it removes its IPsec state, but leaves its flows in the
// kernel, which then sends the containers' frames unencrypted.
func (c Config) ReplaceRunning(ctx context.Context, s Successor) (killed bool, err error) {
	if !c.Replace {
		return false, nil
	}
	file := c.lockedFile()
	if file == "" {
		return false, nil
	}

	plan, err := s.check(ctx, file)
	if err != nil {
		return false, fmt.Errorf("--replace-weave-net: %w; Weave Net is still running", err)
	}

	s.Config.Log.Info("ready to replace Weave Net", "file", file, "mode", plan.Mode)
	if err := end(ctx, s.Config, s.DockerAPI, file); err != nil {
		return false, fmt.Errorf("--replace-weave-net: %w", err)
	}
	awaitPorts(ctx, plan.Ports...)
	return true, nil
}

// lockedFile returns the data file of the running Weave Net, or "" if there is none.
func (c Config) lockedFile() string {
	candidates := matching(weaveNetFiles)
	if c.Import != "" && c.Import != ImportAuto {
		candidates = []string{c.Import}
	}

	if i := slices.IndexFunc(candidates, isLocked); i >= 0 {
		return candidates[i]
	}
	return ""
}

// ExplainFailure adds the ways out to the error of a daemon that has killed Weave Net. Starting Weave Net's
// container again would not be safe, because the daemon may already have changed the devices or allocated addresses.
func ExplainFailure(err error, daemon core.Config) error {
	command := "weaver downgrade"
	for _, flag := range []struct{ name, value, standard string }{
		{"--db-prefix", daemon.DBPrefix, core.DefaultDBPrefix},
		{"--weave-bridge", daemon.Bridge, hostnet.DefaultBridge},
		{"--port", fmt.Sprint(daemon.Port), fmt.Sprint(mesh.DefaultPort)},
	} {
		if flag.value != flag.standard {
			command += fmt.Sprintf(" %s=%q", flag.name, flag.value)
		}
	}

	return fmt.Errorf("%w; Weave Net has been stopped: correct the cause and start the daemon again, "+
		"or go back to Weave Net with `%s` and the `weave launch` command that it prints", err, command)
}

// end kills Weave Net's container, or waits for the operator if there is no such container. It returns as soon as the
// data file is unlocked, which is long before Docker responds.
func end(ctx context.Context, daemon core.Config, dockerAPI, file string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		found, err := killContainer(ctx, dockerAPI)
		if err != nil {
			// The request may have passed through Weave Net's proxy, which has died before it could respond.
			_ = backoff.Sleep(ctx, releaseTime)
			cancel(err)
		} else if !found {
			daemon.Log.Warn("Docker has no running container of Weave Net; waiting until you kill Weave Net with SIGKILL")
		}
	}()
	defer func() {
		cancel(nil)
		<-done
	}()
	for isLocked(file) {
		if backoff.Sleep(ctx, exitPoll) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// killContainer kills Weave Net's container, and keeps Docker from starting it again.
func killContainer(ctx context.Context, dockerAPI string) (found bool, err error) {
	engine, err := docker.Dial(dockerAPI)
	if err != nil {
		return false, err
	}
	defer engine.Close()
	inspected, err := engine.ContainerInspect(ctx, weaveContainer, client.ContainerInspectOptions{})
	if errdefs.IsNotFound(err) || client.IsErrConnectionFailed(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("inspect container %s: %w", weaveContainer, err)
	}
	c := inspected.Container
	if c.State == nil || !c.State.Running || c.Config == nil || !strings.Contains(c.Config.Image, "weave") {
		return false, nil
	}
	never := &container.RestartPolicy{Name: container.RestartPolicyDisabled}
	if _, err := engine.ContainerUpdate(ctx, c.ID, client.ContainerUpdateOptions{RestartPolicy: never}); err != nil {
		return true, fmt.Errorf("disable the restarts of container %s: %w", weaveContainer, err)
	}
	if _, err := engine.ContainerKill(ctx, c.ID, client.ContainerKillOptions{Signal: "KILL"}); err != nil {
		return true, fmt.Errorf("kill container %s: %w; Docker no longer restarts it, until you run `docker update --restart=%s %[1]s`",
			weaveContainer, err, restartPolicy(c))
	}
	return true, nil
}

func restartPolicy(c container.InspectResponse) container.RestartPolicyMode {
	if c.HostConfig == nil || c.HostConfig.RestartPolicy.Name == "" {
		return container.RestartPolicyAlways
	}
	return c.HostConfig.RestartPolicy.Name
}

// awaitPorts waits until the ports are free, or for releaseTime. The daemon reports any port that is
// still in use when it opens that port.
func awaitPorts(ctx context.Context, ports ...core.Port) {
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	for _, p := range ports {
		for inUse(p) {
			if backoff.Sleep(ctx, exitPoll) != nil {
				return
			}
		}
	}
}

func inUse(p core.Port) bool {
	socket, err := listeners.Open(p.Protocol, p.Address)
	if err == nil {
		_ = socket.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}
