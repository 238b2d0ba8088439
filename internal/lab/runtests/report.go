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
)

// event is a line of go test -json; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output string
}

// report prints the results of tests as go test does without -v: a line for each package, and the output of failed tests.
type report struct {
	w       io.Writer
	said    map[string][]string // output by package and test, until the test ends
	skipped map[string]int      // number of tests, by reason
}

func newReport(w io.Writer) *report {
	return &report{w: w, said: map[string][]string{}, skipped: map[string]int{}}
}

// read processes all events until EOF. It prints other lines, such as messages of the go command, unchanged.
func (r *report) read(in io.Reader) error {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadString('\n')
		var e event
		switch {
		case line == "":
		case json.Unmarshal([]byte(line), &e) != nil:
			fmt.Fprint(r.w, line)
		default:
			r.add(e)
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (r *report) add(e event) {
	key := e.Package + " " + e.Test
	switch {
	case e.Action == "build-output", e.Action == "output" && e.Test == "":
		if e.Output != "PASS\n" {
			fmt.Fprint(r.w, e.Output)
		}
	case e.Action == "output":
		if !chatter.MatchString(e.Output) {
			r.said[key] = append(r.said[key], e.Output)
		}
	case e.Action == "fail" && e.Test == "":
		r.unfinished(e.Package)
	case e.Test == "":
	case e.Action == "fail":
		fmt.Fprint(r.w, strings.Join(r.said[key], ""), buriedFailure(r.said[key]))
		delete(r.said, key)
	case e.Action == "skip":
		r.skipped[reason(r.said[key])]++
		delete(r.said, key)
	case e.Action == "pass":
		delete(r.said, key)
	}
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

// unfinished prints the output of tests that had not ended when their package ended, for instance after a crash.
func (r *report) unfinished(pkg string) {
	for _, key := range slices.Sorted(maps.Keys(r.said)) {
		if strings.HasPrefix(key, pkg+" ") {
			fmt.Fprint(r.w, strings.Join(r.said[key], ""))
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

// summary prints the number of skipped tests by reason.
func (r *report) summary() {
	if len(r.skipped) == 0 {
		return
	}
	total := 0
	for _, n := range r.skipped {
		total += n
	}
	what := "tests were"
	if total == 1 {
		what = "test was"
	}
	fmt.Fprintf(r.w, "\n%d %s skipped:\n", total, what)
	for _, why := range slices.Sorted(maps.Keys(r.skipped)) {
		fmt.Fprintf(r.w, "%5d  %s\n", r.skipped[why], why)
	}
}
