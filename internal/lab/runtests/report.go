package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// event is a line of go test -json; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output string
}

// progressInterval is how long the report may stay silent before it lists the running packages.
const progressInterval = 20 * time.Second

// report prints the results of tests as go test does without -v: a line for each package, and the output of failed tests.
type report struct {
	w        io.Writer
	began    time.Time
	printed  time.Time           // time of the last output
	said     map[string][]string // output by package and test, until the test ends
	packages []string            // in the order in which they started
	running  map[string]bool     // by package
	tested   int                 // number of packages that have finished
	outcomes outcomes            // of all tests and subtests
	passed   int                 // top-level tests
	failed   []string            // top-level tests, and packages that failed outside any test
	skipped  map[string]int      // number of tests, by reason
	left     map[test]bool       // tests for the heavy tier; false if a part of the test ran
}

// test identifies a top-level test.
type test struct{ pkg, name string }

func newReport(w io.Writer) *report {
	now := time.Now()
	return &report{
		w: w, began: now, printed: now, outcomes: outcomes{},
		said: map[string][]string{}, running: map[string]bool{}, skipped: map[string]int{}, left: map[test]bool{},
	}
}

func (r *report) print(text string) {
	fmt.Fprint(r.w, text)
	r.printed = time.Now()
}

// read processes all events until EOF. It prints other lines, such as messages of the go command, unchanged.
func (r *report) read(in io.Reader) (err error) {
	lines := make(chan string)
	go func() {
		defer close(lines)
		for buffered := bufio.NewReader(in); err == nil; {
			var line string
			line, err = buffered.ReadString('\n')
			lines <- line
		}
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			r.progress()
		case line, open := <-lines:
			var e event
			switch {
			case !open && err == io.EOF:
				return nil
			case !open:
				return err
			case line == "":
			case json.Unmarshal([]byte(line), &e) != nil:
				r.print(line)
			default:
				r.add(e)
			}
		}
	}
}

// progress prints the packages that are running, if the report has been silent for too long.
func (r *report) progress() {
	if time.Since(r.printed) < progressInterval {
		return
	}
	doing := "compiling"
	if len(r.running) > 0 {
		doing = "running " + strings.ReplaceAll(strings.Join(slices.Sorted(maps.Keys(r.running)), ", "), modulePrefix, "")
	}
	r.print(fmt.Sprintf("...  \t%v: %s\n", r.elapsed(), doing))
}

const modulePrefix = "github.com/overweave/overweave/"

func (r *report) elapsed() time.Duration { return time.Since(r.began).Round(time.Second) }

func (r *report) add(e event) {
	if e.Test == "" {
		r.addPackage(e)
		return
	}
	key := e.Package + " " + e.Test
	name, _, subtest := strings.Cut(e.Test, "/")
	top := test{e.Package, name}
	switch e.Action {
	case "output":
		r.outcomes.observe(e.Output)
		if strings.Contains(e.Output, lab.HeavyMark) || strings.Contains(e.Output, lab.ReducedMark) {
			r.left[top] = false
		}
		if !chatter.MatchString(e.Output) {
			r.said[key] = append(r.said[key], e.Output)
		}
		return
	case "fail":
		r.print(strings.Join(r.said[key], "") + buriedFailure(r.said[key]))
		if !subtest {
			r.failed = append(r.failed, key)
		}
	case "skip":
		if why := reason(r.said[key]); why != lab.HeavyMark {
			r.skipped[why]++
		} else if !subtest {
			r.left[top] = true
		}
	case "pass":
		if !subtest {
			r.passed++
		}
	default:
		return
	}
	delete(r.said, key)
}

// addPackage handles an event that belongs to no test.
func (r *report) addPackage(e event) {
	switch e.Action {
	case "start":
		r.packages = append(r.packages, e.Package)
		r.running[e.Package] = true
	case "output", "build-output":
		if e.Output != "PASS\n" && !strings.HasSuffix(e.Output, "[no test files]\n") {
			r.print(e.Output)
		}
	case "fail":
		r.tested++
		r.unfinished(e.Package)
		if !slices.ContainsFunc(r.failed, func(key string) bool { return strings.HasPrefix(key, e.Package+" ") }) {
			r.failed = append(r.failed, e.Package)
		}
		delete(r.running, e.Package)
	case "pass":
		r.tested++
		delete(r.running, e.Package)
	case "skip":
		delete(r.running, e.Package)
	}
}

// remainder returns the go test arguments that select the tests left to the heavy tier, or nil if
// no tests are left.
func (r *report) remainder() []string {
	if len(r.left) == 0 {
		return nil
	}

	byPackage := func(a, b test) int { return slices.Index(r.packages, a.pkg) - slices.Index(r.packages, b.pkg) }
	return selection(slices.SortedFunc(maps.Keys(r.left), byPackage))
}

// screen is the number of lines at the end of the output that a reader sees without scrolling.
const screen = 20

// buriedFailure returns the first failed assertion of a test if more than a screen of output follows
// it. Failed tests append the logs of their daemons, and CI systems often show only the end.
func buriedFailure(said []string) string {
	i := slices.IndexFunc(said, func(line string) bool { return strings.Contains(line, "\tError Trace:") })
	if i < 0 || len(said)-i <= screen {
		return ""
	}
	assertion := said[i : i+screen/2]
	if end := slices.IndexFunc(assertion, position.MatchString); end >= 0 { // the next log message
		assertion = assertion[:end]
	}
	return "    first failed assertion:\n" + strings.Join(assertion, "")
}

// unfinished prints the output of tests that were still running when their package exited, for
// example after a crash.
func (r *report) unfinished(pkg string) {
	for _, key := range slices.Sorted(maps.Keys(r.said)) {
		if strings.HasPrefix(key, pkg+" ") {
			r.print(strings.Join(r.said[key], ""))
			delete(r.said, key)
		}
	}
}

// chatter matches the lines that go test prints only with -v.
var chatter = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) `)

// position matches the source position at the beginning of a log line.
var position = regexp.MustCompile(`^\s+\S+\.go:\d+: `)

// reason returns why a test was skipped: its last log line.
func reason(said []string) string {
	for _, line := range slices.Backward(said) {
		if position.MatchString(line) {
			return strings.TrimSpace(position.ReplaceAllString(line, ""))
		}
	}
	return "no reason given"
}

// summary prints the skipped tests, the number of passed tests, the work left to the heavy tier,
// and the failures.
func (r *report) summary() {
	if len(r.skipped) > 0 {
		fmt.Fprintln(r.w, "\nSkipped tests:")
	}
	for _, why := range slices.Sorted(maps.Keys(r.skipped)) {
		fmt.Fprintf(r.w, "%5d  %s\n", r.skipped[why], why)
	}
	fmt.Fprintf(r.w, "\nPassed: %s in %s, after %v.\n", count(r.passed, "test"), count(r.tested, "package"), r.elapsed())
	if len(r.left) > 0 {
		whole := 0
		for _, skipped := range r.left {
			if skipped {
				whole++
			}
		}
		fmt.Fprintf(r.w, "Left to `make test-all`: %s, and more cases, seeds or peers of %s.\n", count(whole, "test"), count(len(r.left)-whole, "test"))
		fmt.Fprintln(r.w, "They take long, or need a guest kernel, a browser, firewall tools or an earlier release.")
	}
	for _, what := range r.failed {
		fmt.Fprintln(r.w, "FAILED:", strings.TrimPrefix(what, modulePrefix))
	}
}

// count returns a number with its noun.
func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
