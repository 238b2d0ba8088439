package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
)

const childGrace = 5 * time.Second

// runChild runs a child process. It gets its configuration in JSON, and writes a CPU profile unless profile is empty.
func runChild(ctx context.Context, kind, config, profile string) error {
	run := map[string]func(context.Context, string) error{
		"sink":         configured(runSink),
		"source":       configured(runSource),
		"count":        configured(runCount),
		"blast":        configured(blaster(packetPayload)),
		"flood":        configured(blaster(floodPayload)),
		"spin":         configured(runSpin),
		"weaver":       configured(runWeaver),
		"switch":       configured(runLearner),
		"wireguard":    configured(runWireGuard),
		"cluster":      configured(runCluster),
		"instructions": configured(runCounter),
		"others":       configured(runOthers),
		"calls":        configured(runCalls),
		"victim":       configured(runVictim),
	}[kind]
	if run == nil {
		return fmt.Errorf("no part of the measurement is called %q", kind)
	}
	stop, err := stats.Profile(profile)
	if err != nil {
		return err
	}
	return errors.Join(run(ctx, config), stop())
}

func configured[C any](run func(context.Context, C) error) func(context.Context, string) error {
	return func(ctx context.Context, config string) error {
		var c C
		if err := json.Unmarshal([]byte(config), &c); err != nil {
			return err
		}
		return run(ctx, c)
	}
}

// say sends a value from a child process to its parent, which reads it with [child.next].
func say(v any) error { return json.NewEncoder(os.Stdout).Encode(v) }

// child is a process that a measurement has started.
type child struct {
	*os.Process
	kind string
	wait func() error // may be called repeatedly
	in   io.WriteCloser
	says *json.Decoder
	errs bytes.Buffer // to be read after wait

	killed bool
}

// start starts a child process in a namespace, or beside this process if ns is nil. The child is killed when
// ctx ends or this process exits, and is asked to exit when the group is closed. It inherits the files as
// descriptors 3 and up.
func (g *group) start(ctx context.Context, ns *lab.Namespace, kind string, config any, profile string, files ...*os.File) (*child, error) {
	c, err := json.Marshal(config)
	self, errSelf := os.Executable()
	if err := errors.Join(err, errSelf); err != nil {
		return nil, err
	}
	return g.startProgram(ctx, ns, kind, []string{self, childWord, kind, string(c), profile}, files...)
}

// startProgram is like start for any command line.
func (g *group) startProgram(ctx context.Context, ns *lab.Namespace, kind string, args []string, files ...*os.File) (*child, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	start, wait := cmd.Start, sync.OnceValue(cmd.Wait)
	if ns != nil {
		inside := ns.Command(ctx, args[0], args[1:]...)
		cmd, start, wait = inside.Cmd, inside.Start, inside.Wait
	}
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut); err != nil {
		return nil, err
	}
	p := &child{kind: kind, wait: wait, in: in, says: json.NewDecoder(out)}
	cmd.Stderr, cmd.SysProcAttr = &p.errs, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.ExtraFiles = files
	if err := start(); err != nil {
		return nil, fmt.Errorf("%s: %w", kind, err)
	}
	p.Process = cmd.Process
	g.add(p.stop)
	return p, nil
}

// next waits for what the process says next. If it ended instead, the error has its last words.
func (p *child) next(v any) error {
	if err := p.says.Decode(v); err != nil {
		return p.failed(cmp.Or(p.wait(), err))
	}
	return nil
}

// stop asks the process to exit and waits for that.
func (p *child) stop() error {
	_, _ = p.in.Close(), p.Signal(syscall.SIGTERM) // if it has ended already, wait says how
	kill := time.AfterFunc(childGrace, func() { _ = p.Kill() })
	defer kill.Stop()
	if exit, ok := errors.AsType[*exec.ExitError](p.wait()); ok && !p.killed {
		return p.failed(exit)
	}
	return nil
}

// kill ends the process at once. Unlike after [os.Process.Kill], stop does not report that as a failure.
func (p *child) kill() error {
	p.killed = true
	err := p.Kill()
	_ = p.wait() // reports the signal
	return err
}

func (p *child) failed(err error) error {
	return fmt.Errorf("%s: %w: %s", p.kind, err, strings.TrimSpace(p.errs.String()))
}
