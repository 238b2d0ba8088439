// Package flagvalue parses the values of command-line flags and collects all errors, so that the
// user sees every mistake at once.
package flagvalue

import (
	"fmt"

	"github.com/overweave/overweave/examples/weaver/input"
)

// Errors are the errors in the values of flags.
type Errors []error

// Add records the error of a flag, unless err is nil.
func (e *Errors) Add(flag string, err error) {
	if err != nil {
		*e = append(*e, fmt.Errorf("--%s: %w", flag, err))
	}
}

// Read parses the value of a flag, and adds an error to errs. For a blank value it returns the zero value.
func Read[T any](errs *Errors, flag, s string, parse func(string) (T, error)) (value T) {
	if input.Trim(s) == "" {
		return value
	}
	value, err := parse(s)
	errs.Add(flag, err)
	return value
}

// ReadList parses the elements of a list flag.
func ReadList[T any](errs *Errors, flag string, lists []string, parse func(string) (T, error)) (values []T) {
	for _, s := range input.List(lists...) {
		values = append(values, Read(errs, flag, s, parse))
	}
	return values
}
