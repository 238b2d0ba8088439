package labtest

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// RequireOpenVSwitch is [RequireKernel] for tests that use the Open vSwitch datapath.
func RequireOpenVSwitch(t *testing.T) (here bool) {
	t.Helper()
	return RequireKernel(t, lab.OpenVSwitch)
}

// RequireKernel ensures that a test runs on a kernel with the features. Call it at the beginning of the test:
//
//	if !labtest.RequireKernel(t, lab.Netem) {
//		return
//	}
//
// The test is [Heavy] on every kernel.
//
// If the running kernel has the features, RequireKernel returns true. Otherwise it runs the test in
// the first guest that has them (see [lab.Guests]), as a separate process with the same flags and
// environment. It then logs the output, passes, fails or skips this test accordingly, and returns
// false.
//
// Tests that run in a guest are parallel tests, because they mostly wait. They share the guest,
// including any state that they leave in its kernel. The guest shuts down a few seconds after its
// last test. If it dies, all tests that are running in it fail, and show the end of its console output.
//
// If no guest is available, the test is skipped, or fails if the environment contains
// OVERWEAVE_REQUIRE_LAB=1. If the faster guests lack [lab.SMP] and only qemu remains, the test is
// skipped; `make test-qemu` runs it.
func RequireKernel(t *testing.T, features ...lab.Feature) (here bool) {
	t.Helper()
	return requireKernel(t, false, features)
}

// RequireQuietKernel is like [RequireKernel], but for tests that measure time. No other test runs
// in the guest concurrently.
func RequireQuietKernel(t *testing.T, features ...lab.Feature) (here bool) {
	t.Helper()
	return requireKernel(t, true, features)
}

func requireKernel(t *testing.T, quiet bool, features []lab.Feature) (here bool) {
	t.Helper()
	enterGuest()
	Heavy(t)
	missing := lab.Missing(features...)
	switch {
	case missing == nil:
		return true
	case lab.InGuest():
		fmt.Println(lacksMark + strings.ReplaceAll(missing.Error(), "\n", "; "))
		t.SkipNow()
	case RaceEnabled:
		Unavailable(t, fmt.Errorf("%w, and a guest has no race detector", missing))
	}
	t.Parallel()
	output, code, err := guests.run(t, features, quiet)
	if len(output) > 0 {
		t.Logf("in a guest kernel:\n%s", output)
	}
	if errors.Is(err, errEmulated) {
		t.Skip("`make test-qemu` runs it")
	}
	if errors.Is(err, lab.ErrNoGuest) || errors.Is(err, lab.ErrNoFeature) {
		Unavailable(t, err)
	}
	if err != nil {
		t.Fatal("in a guest kernel: ", err)
	}
	judge(t, output, code)
	return false
}

// RequireTool returns the path of a third-party program. If the program is missing, the test is
// skipped, or fails if the environment contains OVERWEAVE_REQUIRE_LAB=1. The same applies inside a
// guest. The test is [Heavy], so that the quick tier does not depend on the installed programs.
func RequireTool(t testing.TB, program, debianPackage string) (path string) {
	t.Helper()
	Heavy(t)
	path, err := toolbox.FindProgram(program)
	if err != nil {
		Unavailable(t, fmt.Errorf("%w (Debian has it in the package %s)", err, debianPackage))
	}
	return path
}

// RequirePath returns a path in the directory of a tool. It treats a missing tool as [RequireTool] does.
func RequirePath(t testing.TB, tool toolbox.Tool, elem ...string) string {
	t.Helper()
	Heavy(t)

	path, err := tool.Path(elem...)
	if err != nil {
		Unavailable(t, err)
	}
	return path
}

// lacksMark is the prefix of the line with which a test in a guest reports missing features of the kernel.
const lacksMark = "labtest: this guest lacks "

// lacking returns the features that a test reported as missing in its guest, or "".
func lacking(output string) string {
	for line := range strings.Lines(output) {
		if what, ok := strings.CutPrefix(line, lacksMark); ok {
			return strings.TrimSpace(what)
		}
	}
	return ""
}

// Unavailable skips a test that needs something this machine lacks. If the environment contains
// OVERWEAVE_REQUIRE_LAB=1, it fails the test instead.
func Unavailable(t testing.TB, err error) {
	t.Helper()
	if os.Getenv(requireVariable) == "1" {
		t.Fatal(err)
	}
	t.Skip(err)
}

// judge passes, fails or skips t according to the test's result in the guest.
func judge(t *testing.T, output string, code int) {
	t.Helper()
	switch {
	case code != 0:
		t.Fatalf("it failed in the guest kernel, with exit code %d", code)
	case hasResult(output, "SKIP", t.Name()):
		t.Skip("it was skipped in the guest kernel")
	case !hasResult(output, "PASS", t.Name()):
		t.Fatal("the output from the guest kernel has no result for this test")
	}
}

// hasResult reports whether the output of a test contains its result.
func hasResult(output, result, name string) bool {
	for line := range strings.Lines(output) {
		if strings.HasPrefix(strings.TrimSpace(line), "--- "+result+": "+name+" (") {
			return true
		}
	}
	return false
}

// passedOn are the flags of go test that also apply in the guest. The remaining flags write files or select tests.
var passedOn = [...]string{"test.short", "test.parallel", "test.cpu", "test.shuffle"}

// arguments returns the arguments that make this test binary run only t. Their timeout expires
// before this process's own timeout.
func arguments(t *testing.T) []string {
	subtests := subtestPattern(flag.Lookup("test.run").Value.String(), t.Name())
	args := []string{"-test.v", "-test.count=1", "-test.run=" + pattern(t.Name()) + subtests}
	if deadline, ok := t.Deadline(); ok {
		left := time.Until(deadline)
		args = append(args, fmt.Sprintf("-test.timeout=%v", max(left-left/10, time.Second)))
	}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") || slices.Contains(passedOn[:], f.Name) {
			args = append(args, fmt.Sprintf("-%s=%v", f.Name, f.Value))
		}
	})
	return append(args, flag.Args()...)
}

// pattern returns the value of -test.run that selects exactly one test.
func pattern(name string) string {
	parts := strings.Split(name, "/")
	for i, part := range parts {
		parts[i] = "^" + regexp.QuoteMeta(part) + "$"
	}
	return strings.Join(parts, "/")
}

// subtestPattern returns the end of a -test.run pattern that selects among the subtests of the named test,
// including the leading slash. It returns "", which selects all subtests, if the pattern has alternatives
// outside of parentheses, because each alternative may apply to a different test.
func subtestPattern(run, name string) (rest string) {
	levels, nesting := strings.Count(name, "/")+1, 0
	for i := 0; i < len(run); i++ {
		switch c := run[i]; {
		case c == '\\':
			i++
		case c == '(' || c == '[':
			nesting++
		case c == ')' || c == ']':
			nesting--
		case c == '|' && nesting == 0:
			return ""
		case c == '/' && nesting == 0:
			if levels--; levels == 0 {
				rest = run[i:]
			}
		}
	}
	return rest
}

func folder(t *testing.T) string {
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}
