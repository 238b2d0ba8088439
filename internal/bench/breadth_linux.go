package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"time"
)

// sizeRatio is how many times the large size exceeds the usual size.
const sizeRatio = 10

type breadthOptions struct {
	*flags
	only    *regexp.Regexp
	seed    uint64
	scale   float64
	rounds  int
	budget  time.Duration
	idle    time.Duration
	program string // the weaver command
}

// breadthInput determines everything that a subject is filled with.
type breadthInput struct {
	Seed   uint64
	Factor float64 // 1 is the usual size
}

// count returns the number of items of which there are usual at the usual size.
func (in breadthInput) count(usual int) int { return max(2, int(float64(usual)*in.Factor)) }

func (in breadthInput) random() *rand.Rand { return rand.New(rand.NewPCG(in.Seed, 0)) }

// labels returns distinct DNS labels that start with prefix. The same arguments give the same labels
// in every process.
func (in breadthInput) labels(prefix string, usual int) []string {
	random := in.random()
	labels := make([]string, in.count(usual))
	for i := range labels {
		labels[i] = fmt.Sprintf("%s-%04x-%d", prefix, random.Uint32()>>16, i)
	}
	return labels
}

// pick returns a random element of a list that is not empty.
func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

// errorOf discards the first result of a call.
func errorOf[T any](_ T, err error) error { return err }

// runBreadth measures every command, CNI call and main SDK call at two sizes.
func runBreadth(ctx context.Context, args []string, out io.Writer) error {
	o, err := parseBreadth(args)
	if err != nil {
		return fmt.Errorf("breadth: %w", err)
	}
	if err := enterLab(); err != nil {
		return err
	}

	report := &breadthReport{Seed: o.seed, Scale: o.scale, CPUs: runtime.NumCPU(), Kernel: kernelRelease(), Go: runtime.Version()}
	fmt.Fprintln(os.Stderr, "seed", o.seed) // a run that fails can be repeated too
	for _, newSubject := range o.subjects() {
		if ctx.Err() == nil {
			err = errors.Join(err, o.measureSubject(ctx, newSubject, report))
		}
	}

	// A run takes minutes, so it prints its results even after a failure or an interrupt.
	report.finish()
	return errors.Join(err, context.Cause(ctx), report.write(o.flags, out), report.failures())
}

func parseBreadth(args []string) (*breadthOptions, error) {
	o := &breadthOptions{flags: newFlags("breadth")}
	only := o.String("only", "", "measure only the rows whose names match this regular expression")
	o.Uint64Var(&o.seed, "seed", 0, "seed of all names, keys and choices (default: random)")
	o.Float64Var(&o.scale, "scale", 1, "multiply both sizes by this factor, at most 3")
	o.IntVar(&o.rounds, "rounds", 5, "highest number of rounds for a row, of which the median is printed")
	o.DurationVar(&o.budget, "budget", time.Second, "CPU time after which a row gets only three rounds; after three times as much, it gets no further round")
	o.DurationVar(&o.idle, "idle", 20*time.Second, "how long the idle daemon is measured")
	o.StringVar(&o.program, "weaver", "", "the weaver command to measure (default: build the checkout)")
	if err := o.Parse(args); err != nil {
		return nil, err
	}

	if o.rounds < 1 || o.idle <= 0 {
		return nil, errors.New("--rounds and --idle must be positive")
	}
	if validScale := o.scale > 0 && o.scale <= 3; !validScale { // a bridge has at most 1,023 ports
		return nil, fmt.Errorf("invalid --scale %g (valid: above 0 and up to 3)", o.scale)
	}
	if o.seed == 0 {
		o.seed = 1 + rand.Uint64N(1e6)
	}

	var err error
	if o.only, err = regexp.Compile(*only); err != nil {
		return nil, fmt.Errorf("--only: %w", err)
	}
	if !slices.ContainsFunc(o.subjects(), func(s subjectMaker) bool { return len(o.chosenCycles(s(breadthInput{}))) > 0 }) {
		return nil, fmt.Errorf("no row matches --only %q", *only)
	}

	if o.program == "" {
		return o, nil
	}
	if o.program, err = filepath.Abs(o.program); err != nil {
		return nil, err
	}
	return o, errorOf(os.Stat(o.program))
}

// subjects returns everything that is measured: the daemon, and then the parts of the SDK.
func (o *breadthOptions) subjects() []subjectMaker {
	makers := []subjectMaker{func(in breadthInput) subject { return newBreadthSite(in, o.program) }}
	for i := range fixtures(breadthInput{}) {
		makers = append(makers, func(in breadthInput) subject { return &caller{config: callsConfig{in, i}} })
	}
	return makers
}
