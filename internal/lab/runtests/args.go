package main

import (
	"slices"
	"strings"
)

func isFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

func flagsOf(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return !isFlag(arg) })
}

func packagesOf(args []string) []string { return slices.DeleteFunc(slices.Clone(args), isFlag) }

// cutFlag returns the last value of a flag, and the other arguments. It accepts all spellings that go test accepts.
func cutFlag(args []string, name string) (value string, rest []string) {
	for i := 0; i < len(args); i++ {
		key, attached, hasValue := strings.Cut(args[i], "=")
		key = strings.TrimPrefix(strings.TrimLeft(key, "-"), "test.")
		wanted := isFlag(args[i]) && key == name

		switch {
		case wanted && hasValue:
			value = attached
		case wanted && i+1 < len(args):
			i++
			value = args[i]
		default:
			rest = append(rest, args[i])
		}
	}
	return value, rest
}
