package main

import (
	"regexp"
	"slices"
	"strings"
)

// checkedLevels covers tests and their subtests. Deeper subtests may run in a guest, which reports no events.
const checkedLevels = 2

// group matches a pattern with one group of alternatives, such as ^Test(A|B)$.
var group = regexp.MustCompile(`^([^()|]*)\(([^()]*)\)([^()|]*)$`)

// unmatched returns the alternatives in the flag -run that match none of the tests that have run. go test
// would pass without them, so renaming a test would silently remove it from its stage.
func unmatched(args, ran []string) (missing []string) {
	i := slices.IndexFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-run=") })
	if i < 0 {
		return nil
	}

	levels := strings.Split(strings.TrimPrefix(args[i], "-run="), "/")
	for level, pattern := range levels[:min(len(levels), checkedLevels)] {
		for _, alternative := range alternatives(pattern) {
			if !matchesAny(alternative, level, ran) {
				missing = append(missing, alternative)
			}
		}
	}
	return missing
}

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
	re, err := regexp.Compile(pattern)
	if err != nil {
		return true // go test has judged the pattern as a whole
	}

	return slices.ContainsFunc(tests, func(name string) bool {
		elements := strings.Split(name, "/")
		return level < len(elements) && re.MatchString(elements[level])
	})
}
