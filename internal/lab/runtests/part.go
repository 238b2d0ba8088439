package main

import (
	"context"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// testFunction matches the declaration of a test, but not of TestMain.
var testFunction = regexp.MustCompile(`(?m)^func (Test\w*)\(\w+ \*testing\.T\)`)

// A part is one of several disjoint sets of test files. Whole files need fewer test binaries than single tests would.
type part struct{ index, total uint32 }

// parsePart parses NUMBER/TOTAL. The number may exceed the total, so that it can be a hash.
func parsePart(text string) (part, error) {
	var number, total uint32
	if _, err := fmt.Sscanf(text+"\n", "%d/%d\n", &number, &total); err != nil || total == 0 {
		return part{}, fmt.Errorf("invalid part %q; want NUMBER/TOTAL, such as 3/20", text)
	}
	return part{number % total, total}, nil
}

// contains depends only on the file's name, so a file stays in its part when other files are added.
func (p part) contains(pkg, file string) bool {
	return crc32.ChecksumIEEE([]byte(pkg+"/"+file))%p.total == p.index
}

// tests lists the tests of the part in the packages that match the patterns, and keeps the packages' order.
func (p part) tests(ctx context.Context, patterns []string) (list []test, err error) {
	const format = "{{.ImportPath}}\t{{.Dir}}{{range .TestGoFiles}}\t{{.}}{{end}}{{range .XTestGoFiles}}\t{{.}}{{end}}"
	out, err := goList(ctx, append([]string{"-f", format}, patterns...))
	if err != nil {
		return nil, err
	}

	for line := range strings.Lines(out) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		pkg, dir := fields[0], fields[1]

		for _, file := range fields[2:] {
			if !p.contains(pkg, file) {
				continue
			}

			source, err := os.ReadFile(filepath.Join(dir, file))
			if err != nil {
				return nil, err
			}
			for _, m := range testFunction.FindAllSubmatch(source, -1) {
				list = append(list, test{pkg, string(m[1])})
			}
		}
	}
	return list, nil
}

// selectPart applies the value of the flag -part, and returns the arguments for go test.
func selectPart(ctx context.Context, value string, args []string) ([]string, error) {
	p, err := parsePart(value)
	if err != nil {
		return nil, err
	}

	tests, err := p.tests(ctx, packagesOf(args))
	if err != nil {
		return nil, err
	}
	if len(tests) == 0 {
		return nil, fmt.Errorf("part %s has no tests", value)
	}

	fmt.Printf("Part %d/%d has %s.\n", p.index, p.total, count(len(tests), "test"))
	return append(flagsOf(args), selection(tests)...), nil
}

// selection returns the arguments with which go test runs the tests, which must be grouped by package.
// A test whose name also occurs in another of these packages is selected there too.
func selection(tests []test) []string {
	var names, packages []string
	for _, t := range tests {
		names = append(names, t.name)
		packages = append(packages, t.pkg)
	}

	slices.Sort(names)
	run := "-run=^(" + strings.Join(slices.Compact(names), "|") + ")$"
	return append([]string{run}, slices.Compact(packages)...)
}
