package weavenet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/containerd/errdefs"
	"github.com/miekg/dns"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/host/device"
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

// ReplaceRunning ends a running Weave Net as late as possible, and returns when the daemon can start in its place. It does
// nothing unless c.Replace is set and Weave Net has its data file open. dockerAPI is as for [docker.Dial].
//
// Weave Net must be killed with SIGKILL. After SIGTERM it removes its IPsec state, but leaves its flows in the
// kernel, which then sends the containers' frames unencrypted.
func (c Config) ReplaceRunning(ctx context.Context, daemon core.Config, dockerAPI string) error {
	if !c.Replace {
		return nil
	}
	candidates := matching(weaveNetFiles)
	if c.Import != "" && c.Import != ImportAuto {
		candidates = []string{c.Import}
	}
	i := slices.IndexFunc(candidates, isLocked)
	if i < 0 {
		return nil
	}
	file := candidates[i]
	if err := checkStart(daemon); err != nil {
		return fmt.Errorf("--replace-weave-net: %w; Weave Net is still running", err)
	}
	if err := checkRunning(daemon, file); err != nil {
		return fmt.Errorf("--replace-weave-net: %w; Weave Net is still running", err)
	}
	// The kernel caches what this search looks up, which speeds up the search for the containers to adopt.
	containers, err := device.Containers(daemon.Bridge)
	if err != nil {
		return fmt.Errorf("--replace-weave-net: %w; Weave Net is still running", err)
	}
	daemon.Log.Info("ready to replace Weave Net", "file", file, "containers", len(containers))
	if err := end(ctx, daemon, dockerAPI, file); err != nil {
		return fmt.Errorf("--replace-weave-net: %w", err)
	}
	awaitPorts(ctx, fmt.Sprint(":", daemon.Port), c.Addr, c.StatusAddr, daemon.DNSListen)
	return nil
}

// checkStart looks for mistakes that the daemon would otherwise find only after Weave Net has been killed.
func checkStart(daemon core.Config) error {
	if _, valid := dns.IsDomainName(daemon.DNSDomain); !valid && !daemon.NoDNS {
		return fmt.Errorf("--dns-domain: invalid domain %q", daemon.DNSDomain)
	}
	if err := checkWritable(daemon.Files()); err != nil {
		return fmt.Errorf("--db-prefix: %w", err)
	}
	return nil
}

// checkWritable returns an error if the daemon cannot create its files.
func checkWritable(files nodeext.Prefix) error {
	if files == "" {
		return nil
	}
	state, err := files.File(nodeext.StateFile)
	if err != nil {
		return err
	}
	probe, err := os.CreateTemp(filepath.Dir(state), "probe")
	if err != nil {
		return err
	}
	defer os.Remove(probe.Name())
	_, errWrite := probe.Write(make([]byte, os.Getpagesize())) // a full disk still accepts an empty file
	errClose := probe.Close()
	return errors.Join(errWrite, errClose)
}

// checkRunning compares the data file of a running Weave Net with the configuration. It reads a copy, because the file
// is locked. Weave Net may write while the file is copied, so a copy that cannot be decoded is not an error.
func checkRunning(daemon core.Config, file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	temporary, err := os.CreateTemp("", "weavedata")
	if err != nil {
		daemon.Log.Warn("Weave Net data not checked in advance", "err", err)
		return nil
	}
	defer os.Remove(temporary.Name())
	_, errWrite := temporary.Write(data)
	errClose := temporary.Close()
	w, errRead := readWeaveNet(temporary.Name())
	if err := errors.Join(errWrite, errClose, errRead); err != nil || w.Peer == 0 {
		daemon.Log.Warn("Weave Net data not checked in advance", "err", err)
		return nil
	}
	w.file = file
	return w.check(daemon)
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
		return true, fmt.Errorf("kill container %s: %w", weaveContainer, err)
	}
	return true, nil
}

// awaitPorts waits until the addresses are free for TCP and for UDP, or for releaseTime. The daemon reports any
// port that is still in use when it opens that port.
func awaitPorts(ctx context.Context, addresses ...string) {
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	for _, address := range addresses {
		for address != "" && inUse(address) {
			if backoff.Sleep(ctx, exitPoll) != nil {
				return
			}
		}
	}
}

func inUse(address string) bool {
	taken := func(socket io.Closer, err error) bool {
		if err == nil {
			_ = socket.Close()
		}
		return errors.Is(err, syscall.EADDRINUSE)
	}
	return taken(net.Listen("tcp", address)) || taken(net.ListenPacket("udp", address))
}
