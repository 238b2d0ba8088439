// Command sandbox runs a program in a new network namespace that has only a loopback device:
//
//	sandbox PROGRAM [FEATURE...]
//
// If the running kernel lacks one of the features (see [lab.Feature]), the program runs in a guest
// kernel. Both of its output streams go to standard output, because a guest cannot separate them. The
// command fails if the program fails, does not exit in time, or leaves a network device behind.
//
// It serves the tests of modules that do not require the SDK, and so cannot import package labtest.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// timeout only ends a program that hangs, so it allows for an emulated CPU on a busy machine.
const timeout = 3 * time.Minute

func main() {
	lab.Boot() // the init process of a guest has no arguments yet
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: sandbox PROGRAM [FEATURE...]")
		os.Exit(2)
	}

	code, done, err := reexec(os.Args[2:])
	if done {
		os.Exit(code)
	}
	if err == nil {
		err = run(os.Args[1])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// reexec runs this command again in a guest or a user namespace, if that is necessary.
func reexec(names []string) (code int, done bool, err error) {
	if len(names) == 0 {
		return lab.Reexec()
	}

	var features []lab.Feature
	for _, name := range names {
		features = append(features, lab.Feature(name))
	}
	return lab.ReexecOnKernel(features...)
}

func run(program string) (err error) {
	l, err := lab.New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	host, err := l.Host("sandbox")
	if err != nil {
		return err
	}

	// Some kernels put devices such as sit0 into every namespace.
	before, err := devices(host)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := host.Command(ctx, program)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stdout
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("run %s: %w", program, errors.Join(err, ctx.Err()))
	}

	after, err := devices(host)
	if err != nil {
		return err
	}
	if !slices.Equal(before, after) {
		return fmt.Errorf("run %s: network devices changed from %v to %v", program, before, after)
	}
	return nil
}

// devices returns the names of a host's network devices.
func devices(host *lab.Host) (names []string, err error) {
	err = host.Do(func() error {
		list, err := net.Interfaces()
		for _, device := range list {
			names = append(names, device.Name)
		}
		return err
	})
	return names, err
}
