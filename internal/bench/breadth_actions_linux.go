package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// expand splits a command line into arguments, and replaces its variables.
func (s *breadthSite) expand(line string) []string {
	values := map[string]func() string{
		"dir":           func() string { return s.dir },
		"random":        func() string { return fmt.Sprintf("new-%08x", s.random.Uint32()) },
		"spare":         s.spare.Path,
		"workload":      func() string { return pick(s.random, s.workloads).Name() },
		"first":         s.workloads[0].Name,
		"second":        s.workloads[1].Name,
		"name":          func() string { return pick(s.random, s.in.names()) },
		"service":       func() string { return pick(s.random, s.in.services()) },
		"network":       func() string { return s.in.networks()[0] },
		"self":          s.hosts[measuredHost].config.Name.String,
		"neighbour":     s.hosts[neighbourHost].config.Name.String,
		"neighbourAddr": s.hosts[neighbourHost].config.Host.String,
		"guest":         func() string { return s.guest.config.Name.String() },
	}

	args := strings.Fields(line)
	for i, arg := range args {
		args[i] = os.Expand(arg, func(name string) string { return values[name]() })
	}
	return args
}

// weaver returns a command on a host. The command cannot find the machine's Docker.
func (s *breadthSite) weaver(ctx context.Context, h *siteHost, args ...string) *lab.Cmd {
	cmd := h.Command(ctx, s.program, args...)
	cmd.Env = append(os.Environ(), "DOCKER_HOST=unix://"+s.file("no-docker"))
	return cmd
}

// ask is like weaver, for a command line that is addressed to the host's daemon.
func (s *breadthSite) ask(ctx context.Context, h *siteHost, line string) *lab.Cmd {
	return s.weaver(ctx, h, append(s.expand(line), "--http-addr="+h.config.Socket)...)
}

// runTimed runs a command, and returns its effort. The output is discarded unless cmd.Stdout is set.
func runTimed(cmd *lab.Cmd) (effort, error) {
	var output bytes.Buffer
	cmd.Stderr = &output
	if cmd.Stdout == nil {
		cmd.Stdout = &output
	}

	if err := cmd.Run(); err != nil {
		const excerpt = 2000
		return effort{}, fmt.Errorf("%w: %s", err, bytes.TrimSpace(output.Bytes()[max(0, output.Len()-excerpt):]))
	}
	return effort{1, usedCPU(cmd)}, nil
}

// usedCPU returns the CPU time of a command that has exited, including its children.
func usedCPU(cmd *lab.Cmd) time.Duration {
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

// command returns an action that runs a command on the measured host.
func (s *breadthSite) command(line string) action {
	return func(ctx context.Context) (effort, error) { return runTimed(s.ask(ctx, s.hosts[measuredHost], line)) }
}

// offline is like command, for a command that does not talk to the daemon.
func (s *breadthSite) offline(line string) action {
	return func(ctx context.Context) (effort, error) {
		return runTimed(s.weaver(ctx, s.hosts[measuredHost], s.expand(line)...))
	}
}

// remote returns an action that runs a command on another host. Only the measured daemon's work counts.
func (s *breadthSite) remote(line string) action {
	return func(ctx context.Context) (effort, error) {
		_, err := runTimed(s.ask(ctx, s.hosts[neighbourHost], line))
		return effort{ops: 1}, err
	}
}

// saved is like command, but writes the output to a file of the site.
func (s *breadthSite) saved(file, line string) action {
	return func(ctx context.Context) (effort, error) {
		var output bytes.Buffer
		cmd := s.ask(ctx, s.hosts[measuredHost], line)
		cmd.Stdout = &output
		done, err := runTimed(cmd)
		return done, errors.Join(err, os.WriteFile(s.file(file), output.Bytes(), 0o600))
	}
}

// firstLine is like command, for a command that does not end by itself. It kills the command after
// its first line of output.
func (s *breadthSite) firstLine(line string) action {
	return func(ctx context.Context) (effort, error) {
		var complaints bytes.Buffer
		cmd := s.ask(ctx, s.hosts[measuredHost], line)
		cmd.Stderr = &complaints
		output, err := cmd.StdoutPipe()
		if err != nil {
			return effort{}, err
		}
		if err := cmd.Start(); err != nil {
			return effort{}, err
		}

		_, err = bufio.NewReader(output).ReadString('\n')
		_ = cmd.Process.Kill() // fails only if the command has exited, which err reports
		_ = cmd.Wait()
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("no output: %s", bytes.TrimSpace(complaints.Bytes()))
		}
		return effort{1, usedCPU(cmd)}, err
	}
}

// startWatcher leaves "weaver watch" running on the measured host.
func (s *breadthSite) startWatcher(ctx context.Context) (done effort, err error) {
	h := s.hosts[measuredHost]
	args := []string{s.program, "watch", "--all", "--http-addr=" + h.config.Socket}
	if s.watcher, err = s.startProgram(context.WithoutCancel(ctx), h.Namespace, "weaver watch", args); err != nil {
		return done, err
	}

	// The first event shows that the command has subscribed.
	if err := s.watcher.next(&struct{}{}); err != nil {
		return done, err
	}

	// A full pipe would block the command, which then neither watches nor exits.
	events := s.watcher.says
	go func() {
		for events.Decode(&struct{}{}) == nil {
		}
	}()
	return effort{ops: 1}, nil
}

func (s *breadthSite) stopWatcher(context.Context) (effort, error) {
	return effort{ops: 1}, s.watcher.stop()
}

// write returns an action that writes a file of the site.
func (s *breadthSite) write(file string, content func() string) action {
	return func(context.Context) (effort, error) {
		return effort{}, os.WriteFile(s.file(file), []byte(content()), 0o600)
	}
}

// pods returns the input of "weaver policy explain", with a policy for each ten pods.
func (s *breadthSite) pods() string {
	const (
		pod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "pod%d", "labels": {"app": "app%d"}},
			"status": {"phase": "Running", "podIP": "10.32.%[3]d.%[4]d", "podIPs": [{"ip": "10.32.%[3]d.%[4]d"}]}}`
		policy = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": "app%[1]d"},
			"spec": {"podSelector": {"matchLabels": {"app": "app%[1]d"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "app%[1]d"}}}]}]}}`
	)

	objects := []string{`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}`}
	for i := range s.in.count(10 * usualWorkloads) {
		objects = append(objects, fmt.Sprintf(pod, i, i/groupSize, i/250, 1+i%250))
		if i%groupSize == 0 {
			objects = append(objects, fmt.Sprintf(policy, i/groupSize))
		}
	}

	return `{"apiVersion": "v1", "kind": "List", "items": [` + strings.Join(objects, ",") + `]}`
}

func (s *breadthSite) newPassword() string {
	return fmt.Sprintf("%016x%016x", s.random.Uint64(), s.random.Uint64())
}
