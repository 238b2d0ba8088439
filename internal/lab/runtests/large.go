package main

import (
	"context"
	"errors"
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

const (
	onlySmall = "-only=small"
	onlyLarge = "-only=large"
)

// selectBySize applies the flag -only, and returns the arguments for go test.
func selectBySize(ctx context.Context, args []string) ([]string, error) {
	flags := flagsOf(args)
	i := slices.IndexFunc(flags, func(flag string) bool { return flag == onlySmall || flag == onlyLarge })
	if i < 0 {
		return args, nil
	}
	only := flags[i]
	flags = slices.Delete(flags, i, i+1)

	small, large, err := splitByImports(ctx, packagesOf(args))
	if err != nil {
		return nil, err
	}

	selected := large
	if only == onlySmall {
		selected = small
		fmt.Printf("Left to `make test-large`: %s that need Kubernetes, Docker or a browser to compile.\n", count(len(large), "package"))
	}
	if len(selected) == 0 {
		return nil, errors.New("no package is left to test")
	}
	return append(flags, selected...), nil
}

// splitByImports expands package patterns, and keeps their order. A package is large if it or its tests
// depend on a largeImport.
func splitByImports(ctx context.Context, patterns []string) (small, large []string, err error) {
	// With -e, a broken package is listed too, so that go test reports it.
	args := []string{"-e", "-test", "-f", `{{if not .ForTest}}{{.ImportPath}} {{join .Deps " "}}{{end}}`}
	out, err := goList(ctx, append(args, patterns...))
	if err != nil {
		return nil, nil, err
	}

	var all []string
	for line := range strings.Lines(out) {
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

// goList returns the output of go list.
func goList(ctx context.Context, args []string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", append([]string{"list"}, args...)...)
	cmd.Env = append(os.Environ(), "GOFLAGS=-buildvcs=false") // matching the patterns of the Makefile's -gcflags would take seconds
	cmd.Stderr = os.Stderr

	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("list packages: %w", err)
	}
	return string(out), nil
}
