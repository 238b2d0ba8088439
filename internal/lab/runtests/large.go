package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// largeImport matches the clients of Kubernetes, Docker and the browser, and the library with which the
// benchmarks compare the mesh. Compiling and linking them would take much of the time of "make test".
var largeImport = regexp.MustCompile(` (k8s\.io/|github\.com/(moby/|chromedp/|hashicorp/memberlist))`)

// splitByImports expands package patterns, and keeps their order. A package is large if it or its tests
// depend on a largeImport.
func splitByImports(ctx context.Context, patterns []string) (small, large []string, err error) {
	// With -e, a broken package is listed too, so that go test reports it.
	args := []string{"list", "-e", "-test", "-f", `{{if not .ForTest}}{{.ImportPath}} {{join .Deps " "}}{{end}}`}
	cmd := exec.CommandContext(ctx, "go", append(args, patterns...)...)
	cmd.Env = append(os.Environ(), "GOFLAGS=-buildvcs=false") // matching the patterns of the Makefile's -gcflags would take seconds
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("list packages: %w", err)
	}
	var all []string
	for line := range strings.Lines(string(out)) {
		name, _, _ := strings.Cut(line, " ")
		pkg, isTestBinary := strings.CutSuffix(name, ".test")
		if !isTestBinary {
			all = append(all, pkg)
		}
		if largeImport.MatchString(line) && !slices.Contains(large, pkg) {
			large = append(large, pkg)
		}
	}
	small = slices.DeleteFunc(all, func(pkg string) bool { return slices.Contains(large, pkg) })
	return small, large, nil
}
