package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// options are the flags that all comparisons share. A measurement may add its own before it calls parse.
type options struct {
	*flags
	rounds  int
	seconds float64
	profile string
	chart   string // the file for a chart of the table, if any
}

func newOptions(name string, rounds int, seconds float64) *options {
	o := &options{flags: newFlags(name)}
	o.IntVar(&o.rounds, "rounds", rounds, "number of rounds, of which the medians are printed")
	o.Float64Var(&o.seconds, "seconds", seconds, "how long each figure is measured in each round")
	o.StringVar(&o.profile, "profile", "", "write CPU profiles of the measured programs to this folder")
	return o
}

func (o *options) parse(args []string) error {
	if err := o.Parse(args); err != nil {
		return err
	}
	if o.rounds < 1 || o.seconds <= 0 || o.seconds > 3600 {
		return fmt.Errorf("%s: want --rounds of at least 1, and --seconds above 0 and up to 3600", o.Name())
	}
	if o.profile != "" {
		return os.MkdirAll(o.profile, 0o777)
	}
	return nil
}

// window is how long each figure is measured.
func (o *options) window() time.Duration { return time.Duration(o.seconds * float64(time.Second)) }

// profileFile returns the file for a program's CPU profile, or "" if profiles are off.
func (o *options) profileFile(program string) string {
	if o.profile == "" {
		return ""
	}
	return filepath.Join(o.profile, program+".pprof")
}

// report prints a result as text or as JSON.
func (o *options) report(out io.Writer, result interface{ print(io.Writer) error }) error {
	if t, ok := result.(*table); ok && o.chart != "" {
		if err := os.WriteFile(o.chart, t.chart(), 0o666); err != nil {
			return err
		}
	}
	if o.json {
		return json.NewEncoder(out).Encode(result)
	}
	return result.print(out)
}

// namesOf returns the names of a table's rows.
func namesOf[T fmt.Stringer](table []T) (names []string) {
	for _, row := range table {
		names = append(names, row.String())
	}
	return names
}

// choose returns the rows that a comma-separated list names, or all rows if the list is empty.
func choose[T fmt.Stringer](what, chosen string, table []T) ([]T, error) {
	if chosen == "" {
		return table, nil
	}
	var out []T
	names := namesOf(table)
	for name := range strings.SplitSeq(chosen, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("unknown %s %q (valid: %s)", what, name, strings.Join(names, ", "))
		}
		out = append(out, table[i])
	}
	return out, nil
}

// enterLab returns once this process can create namespaces on a kernel with the given features. If
// necessary, it runs the program again in a user namespace or a guest, and exits with its code.
func enterLab(needs ...lab.Feature) error {
	reexec := lab.Reexec
	if len(needs) > 0 {
		reexec = func() (int, bool, error) { return lab.ReexecOnKernel(needs...) }
	}
	code, done, err := reexec()
	if err == nil && done {
		os.Exit(code)
	}
	return err
}

// buildCommand builds a command of this checkout in a temporary directory, which remove deletes.
func buildCommand(ctx context.Context, command string) (path string, remove func(), err error) {
	dir, err := os.MkdirTemp("", "overweave-bench-")
	if err != nil {
		return "", nil, err
	}
	path, remove = filepath.Join(dir, filepath.Base(command)), func() { _ = os.RemoveAll(dir) }
	if err := goBuild(ctx, "", command, path); err != nil {
		remove()
		return "", nil, err
	}
	return path, remove, nil
}

// goBuild builds a command of the source tree that contains dir. With -trimpath, the build cache
// serves a tree that has been extracted again.
func goBuild(ctx context.Context, dir, command, path string) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-trimpath", "-o", path, "github.com/overweave/overweave/"+command)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0")

	text, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("build %s: %w: %s", command, err, text)
	}
	return nil
}
