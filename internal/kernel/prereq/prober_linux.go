package prereq

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

var (
	errNoPrivileges = errors.New("testing the kernel needs root with CAP_SYS_ADMIN")
	errTimeout      = errors.New("the test of the kernel timed out")
)

// A prober runs probes in a goroutine of its own, because a system call that waits for a module cannot
// be interrupted. The goroutine owns the temporary network namespace.
type prober struct {
	requests chan Requirement
	results  chan error
}

func startProber() prober {
	p := prober{requests: make(chan Requirement), results: make(chan error, 1)}
	go p.run()
	return p
}

// close makes the goroutine exit after its current probe.
func (p prober) close() { close(p.requests) }

// probe returns nil if the kernel meets a requirement, and a [*Finding] or an error for which isRefusal
// is true if it does not. Any other error says why the requirement was not tested.
// All calls must have the same context.
func (p prober) probe(ctx context.Context, r Requirement) error {
	if look, ok := passiveProbes[r]; ok {
		return untestedIfDenied(look())
	}
	if activeProbe(r) == nil {
		return errNoProbe
	}
	if ctx.Err() != nil {
		return errTimeout
	}

	p.requests <- r
	select {
	case err := <-p.results:
		return untestedIfDenied(err)
	case <-ctx.Done():
		return errTimeout
	}
}

func (p prober) run() {
	ns, err := namespace.New()
	if err == nil {
		defer ns.Close()
	}

	for r := range p.requests {
		switch {
		case err == nil:
			p.results <- ns.Do(activeProbe(r))
		case errors.Is(err, os.ErrPermission):
			p.results <- err
		default:
			p.results <- fmt.Errorf("%v", err) // not wrapped, because it says nothing about the requirement
		}
	}
}

func untestedIfDenied(err error) error {
	if errors.Is(err, os.ErrPermission) {
		return errNoPrivileges
	}
	return err
}
