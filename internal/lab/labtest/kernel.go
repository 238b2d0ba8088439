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
// If the running kernel has the features, it returns true. Otherwise it runs the test in the first guest kernel with them (see
// [lab.Guests]), as a separate process with the same flags and environment. It logs the output, gives this test the same result,
// and returns false. Such tests run in parallel, up to the limit of the flag -parallel, since they mostly wait. They share a
// guest, including the state that they leave in its kernel. A guest ends a few seconds after its last test.
//
// If no guest is available, the test is skipped, or fails if the environment contains OVERWEAVE_REQUIRE_LAB=1. If only qemu may have
// the features and there are faster guests, the test is skipped: `make test-qemu` runs it.
func RequireKernel(t *testing.T, features ...lab.Feature) (here bool) {
	t.Helper()
	return requireKernel(t, false, features)
}

// RequireQuietKernel is [RequireKernel] for tests that measure times. No other test runs in the guest at the same time.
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

// RequireTool returns the path of a program of another project. If it is not installed, the test is skipped, or fails if the
// environment contains OVERWEAVE_REQUIRE_LAB=1, also if it runs in a guest. The test is [Heavy], so that the
// quick tier does not depend on what is installed.
func RequireTool(t testing.TB, program, debianPackage string) (path string) {
	t.Helper()
	Heavy(t)
	path, err := lab.FindTool(program)
	if err != nil {
		Unavailable(t, fmt.Errorf("%w (Debian has it in the package %s)", err, debianPackage))
	}
	return path
}

// lacksMark is the prefix of the line with which a test in a guest reports missing features of the kernel.
const lacksMark = "labtest: this guest lacks "

// lacking returns the features that a test reported as missing in its guest, "" if none.
func lacking(output string) string {
	for line := range strings.Lines(output) {
		if what, ok := strings.CutPrefix(line, lacksMark); ok {
			return strings.TrimSpace(what)
		}
	}
	return ""
}

// Unavailable ends a test that needs something this machine lacks: it is skipped, or fails if the environment contains
// OVERWEAVE_REQUIRE_LAB=1.
func Unavailable(t testing.TB, err error) {
	t.Helper()
	if os.Getenv(requireVariable) == "1" {
		t.Fatal(err)
	}
	t.Skip(err)
}

// judge gives the test the same result as in the guest.
func judge(t *testing.T, output string, code int) {
	t.Helper()
	switch {
	case code != 0:
		t.Fatalf("it failed in the guest kernel, with exit code %d", code)
	case hasResult(output, "SKIP", t.Name()):
		t.Skip("it was skipped in the guest kernel")
	case !hasResult(output, "PASS", t.Name()):
		t.Fatal("it was not seen to run in the guest kernel")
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

// arguments returns the arguments with which this program runs only this test, with a timeout that ends before that of this
// process.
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
