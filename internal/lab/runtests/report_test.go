package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// events is the output of go test -json for a package with a test of each result, after a message of the go command.
const events = `go: downloading example.org/x v1.0.0
{"Action":"start","Package":"p"}
{"Action":"run","Package":"p","Test":"TestGood"}
{"Action":"output","Package":"p","Test":"TestGood","Output":"=== RUN   TestGood\n"}
{"Action":"output","Package":"p","Test":"TestGood","Output":"    x_test.go:5: fine\n"}
{"Action":"pass","Package":"p","Test":"TestGood"}
{"Action":"output","Package":"p","Test":"TestBad","Output":"    x_test.go:9: expected 1\n"}
{"Action":"output","Package":"p","Test":"TestBad","Output":"--- FAIL: TestBad (0.00s)\n"}
{"Action":"fail","Package":"p","Test":"TestBad"}
{"Action":"output","Package":"p","Test":"TestLacks","Output":"    x_test.go:12: no guest: there is no qemu\n"}
{"Action":"output","Package":"p","Test":"TestLacks","Output":"--- SKIP: TestLacks (0.00s)\n"}
{"Action":"skip","Package":"p","Test":"TestLacks"}
{"Action":"output","Package":"p","Test":"TestCut","Output":"fatal error: all goroutines are asleep\n"}
{"Action":"output","Package":"p","Output":"FAIL\n"}
{"Action":"output","Package":"p","Output":"FAIL\tp\t0.1s\n"}
{"Action":"fail","Package":"p"}
{"ImportPath":"q","Action":"build-output","Output":"q.go:1: undefined: x\n"}`

func TestReport(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	require.NoError(t, r.read(strings.NewReader(events)))
	r.summary()
	require.Equal(t, `go: downloading example.org/x v1.0.0
    x_test.go:9: expected 1
--- FAIL: TestBad (0.00s)
FAIL
FAIL	p	0.1s
fatal error: all goroutines are asleep
q.go:1: undefined: x

1 test was skipped:
    1  no guest: there is no qemu
`, out.String())
}

func TestReportRepeatsBuriedFailure(t *testing.T) {
	assertion := []string{"        \tError Trace:\tx_test.go:9\n", "        \tError:      \tShould be true\n"}
	for logLines, want := range map[int]string{1: "", screen: "    first failed assertion:\n" + strings.Join(assertion, "")} {
		said := slices.Concat([]string{"    x_test.go:9: \n"}, assertion, slices.Repeat([]string{"    host_test.go:3: status\n"}, logLines))
		var out strings.Builder
		r := newReport(&out)
		for _, line := range said {
			r.add(event{Action: "output", Package: "p", Test: "TestBad", Output: line})
		}
		r.add(event{Action: "fail", Package: "p", Test: "TestBad"})
		require.Equal(t, strings.Join(said, "")+want, out.String())
	}
}
