package main

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// outcomes records for each test and subtest whether it has passed or was skipped.
type outcomes map[string]bool

// resultLine matches the line with which a test ends. Subtests that run in a guest report no events, but
// their parent logs these lines.
var resultLine = regexp.MustCompile(`^\s*--- (PASS|SKIP): (\S+) \(`)

// observe reads a line of a test's output.
func (o outcomes) observe(line string) {
	if m := resultLine.FindStringSubmatch(line); m != nil {
		o[m[2]] = o[m[2]] || m[1] == "PASS"
	}
}

// passed returns the innermost tests that have passed. go test also lets a parent pass if all its
// subtests were skipped.
func (o outcomes) passed() (names []string) {
	parents := map[string]bool{}
	for name := range o {
		for i, c := range name {
			if c == '/' {
				parents[name[:i]] = true
			}
		}
	}

	for name, passed := range o {
		if passed && !parents[name] {
			names = append(names, name)
		}
	}
	return names
}

// unmatched returns the alternatives in a value of the flag -run that match none of the passed tests. go test
// would pass without them, so renaming or skipping a test would silently remove it from its stage.
func (o outcomes) unmatched(run string) (missing []string) {
	passed := o.passed()
	all := slices.Collect(maps.Keys(o))

	for _, path := range splitPattern(run, '|') {
		for level, pattern := range splitPattern(path, '/') {
			for _, alternative := range alternatives(pattern) {
				// If the pattern is a test's whole name, a test with a longer name must not stand in for it.
				required := alternative
				if whole := "^(" + alternative + ")$"; matchesAny(whole, level, all) {
					required = whole
				}

				if !matchesAny(required, level, passed) {
					missing = append(missing, alternative)
				}
			}
		}
	}
	return missing
}

// splitPattern splits a pattern at the separators outside of brackets and parentheses, as go test does.
func splitPattern(pattern string, separator byte) (parts []string) {
	start, nesting := 0, 0
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\':
			i++
		case c == '(' || c == '[':
			nesting++
		case c == ')' || c == ']':
			nesting--
		case c == separator && nesting == 0:
			parts = append(parts, pattern[start:i])
			start = i + 1
		}
	}
	return append(parts, pattern[start:])
}

// group matches a pattern with one group of alternatives, such as ^Test(A|B)$.
var group = regexp.MustCompile(`^([^()|]*)\(([^()]*)\)([^()|]*)$`)

// alternatives splits a pattern into patterns that together match the same names.
func alternatives(pattern string) []string {
	m := group.FindStringSubmatch(pattern)
	if m == nil {
		return []string{pattern}
	}

	var list []string
	for alternative := range strings.SplitSeq(m[2], "|") {
		list = append(list, m[1]+alternative+m[3])
	}
	return list
}

// matchesAny reports whether a pattern matches the element at a level in the name of any test.
func matchesAny(pattern string, level int, tests []string) bool {
	re, err := regexp.Compile(strings.ReplaceAll(pattern, " ", "_")) // go test rewrites names and patterns alike
	if err != nil {
		return true // go test has judged the pattern as a whole
	}

	return slices.ContainsFunc(tests, func(name string) bool {
		elements := strings.Split(name, "/")
		return level < len(elements) && re.MatchString(elements[level])
	})
}
