package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
)

// batchCPU is the CPU time for which a call is repeated in one round. It is long enough to hide the
// cost of the request from the parent process.
const batchCPU = 15 * time.Millisecond

// A fixture is a part of the SDK that is filled to one size. It runs in a child process and a namespace
// of its own. Its peers are in the same process, so a call's cost includes their work.
type fixture interface {
	// about describes the size.
	about() string
	// calls may be called before open, but its functions may not. They stay valid until ctx ends.
	calls(ctx context.Context) []call
	// open fills the fixture. The group gets everything that must be released. dir is an empty directory.
	open(ctx context.Context, g *group, dir string) error
}

// A call is an operation of the SDK, which leaves its fixture at the same size.
type call struct {
	row
	do func() error
}

// inputs holds what every fixture has.
type inputs struct {
	in     breadthInput
	random *rand.Rand
}

// value returns the function of a call that has no argument and cannot fail.
func value[T any](f func() T) func() error {
	return func() error {
		runtime.KeepAlive(f())
		return nil
	}
}

// found returns an error unless a lookup has succeeded.
func found[T any](_ T, ok bool) error {
	if !ok {
		return errors.New("not found")
	}
	return nil
}

// paced returns a function that pauses after each of several changes. Otherwise the changes would be
// merged before their work starts, and a batch would cost as much as one change.
func paced(changes ...func() error) func() error {
	return func() error {
		for _, change := range changes {
			if err := change(); err != nil {
				return err
			}
			time.Sleep(2 * time.Millisecond)
		}
		return nil
	}
}

// fixtures returns all fixtures at a size.
func fixtures(in breadthInput) []fixture {
	inputs := inputs{in, in.random()}
	return []fixture{
		&meshFixture{inputs: inputs},
		&gossipFixture{inputs: inputs},
		&allocatorFixture{inputs: inputs},
		&allocatorFixture{inputs: inputs, ipv6: true},
		&tablesFixture{inputs: inputs},
		&stationFixture{inputs: inputs},
		&nodeFixture{inputs: inputs},
	}
}

type callsConfig struct {
	Input   breadthInput
	Fixture int // the index in the result of fixtures
}

func (c callsConfig) fixture() fixture { return fixtures(c.Input)[c.Fixture] }

// A batchReport is a child's response to the index of a call.
type batchReport struct {
	Ops int
	Err string
}

// runCalls opens a fixture in a child process. For each index on standard input, it runs a batch of that call.
func runCalls(ctx context.Context, c callsConfig) (err error) {
	var g group
	defer g.close(&err)
	dir, err := os.MkdirTemp("", "overweave-bench-")
	if err != nil {
		return err
	}
	g.add(func() error { return os.RemoveAll(dir) })

	f := c.fixture()
	if err := f.open(ctx, &g, dir); err != nil {
		return err
	}

	calls, requests := f.calls(ctx), json.NewDecoder(os.Stdin)
	for report := (batchReport{}); ; {
		var index int
		if err := errors.Join(say(report), requests.Decode(&index)); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		report = calls[index].repeat()
	}
}

// repeat runs a batch. It reads the clock at growing intervals, because that costs more than some calls.
func (c call) repeat() (report batchReport) {
	for start := stats.CPUTime(); stats.CPUTime()-start < batchCPU; {
		for range 1 + report.Ops/4 {
			if err := c.do(); err != nil {
				return batchReport{Err: err.Error()}
			}
			report.Ops++
		}
	}
	return report
}

// A caller is the subject that stands for a fixture in the parent process.
type caller struct {
	group
	config callsConfig
	child  *child
}

func (c *caller) about() string      { return c.config.fixture().about() }
func (c *caller) cpu() time.Duration { return processCPU(c.child.Pid) }

func (c *caller) open(ctx context.Context) error {
	l, _, err := c.openLab()
	if err != nil {
		return err
	}
	host, err := l.Host("sdk")
	if err != nil {
		return err
	}

	if c.child, err = c.start(context.WithoutCancel(ctx), host.Namespace, "calls", c.config, ""); err != nil {
		return err
	}
	return errorOf(c.await(ctx))
}

// cycles returns a cycle for each call. A peer's call follows the call that it is compared with, and joins its cycle.
func (c *caller) cycles() (cycles []cycle) {
	for index, call := range c.config.fixture().calls(context.Background()) {
		if call.Kind != peerRow {
			cycles = append(cycles, cycle{window: shortWindow})
		}

		last := &cycles[len(cycles)-1]
		last.steps = append(last.steps, step{call.row, func(ctx context.Context) (effort, error) {
			if err := json.NewEncoder(c.child.in).Encode(index); err != nil {
				return effort{}, err
			}
			return c.await(ctx)
		}})
	}
	return cycles
}

// await waits for the child's next report.
func (c *caller) await(ctx context.Context) (effort, error) {
	stop := context.AfterFunc(ctx, func() { _ = c.child.Kill() })
	defer stop()

	var report batchReport
	if err := c.child.next(&report); err != nil {
		return effort{}, errors.Join(context.Cause(ctx), err)
	}
	if report.Err != "" {
		return effort{}, errors.New(report.Err)
	}
	return effort{ops: report.Ops}, nil
}
