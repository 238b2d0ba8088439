package userinput

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/internal/format/input"
)

// A FlagSet has flags whose text is parsed by Read, after the command line and the configuration file
// have been applied. Package pflag itself would stop at the first invalid value.
type FlagSet struct {
	*pflag.FlagSet
	// Env replaces the environment of this process, unless it is nil. Set it to read the flags as
	// another process would.
	Env []string

	steps []func() error
}

// Environ is like [os.Environ], for the process that the flags belong to.
func (s *FlagSet) Environ() []string {
	if s.Env == nil {
		return os.Environ()
	}
	return s.Env
}

// Getenv is like [os.Getenv], for the process that the flags belong to.
func (s *FlagSet) Getenv(name string) string {
	for _, variable := range slices.Backward(s.Environ()) {
		if value, found := strings.CutPrefix(variable, name+"="); found {
			return value
		}
	}
	return ""
}

// OnRead adds a step to Read. Steps run in the order in which they were added.
func (s *FlagSet) OnRead(step func() error) { s.steps = append(s.steps, step) }

// Read stores the values of the flags in their variables. The error lists every invalid value.
func (s *FlagSet) Read() (err error) {
	for _, step := range s.steps {
		err = errors.Join(err, step())
	}
	return err
}

// Var defines a flag whose value Read stores in p. A blank text stands for the zero value.
func Var[T any](s *FlagSet, p *T, name, text, usage string, parse func(string) (T, error)) {
	s.StringVar(&text, name, text, usage)
	s.OnRead(func() (err error) {
		*p, err = parseFlag(name, text, parse)
		return err
	})
}

// ListVar is like Var for a flag that takes a list and is empty by default.
func ListVar[T any](s *FlagSet, p *[]T, name, usage string, parse func(string) (T, error)) {
	lists := s.StringSlice(name, nil, usage)
	s.OnRead(func() (err error) {
		*p, err = ParseList(name, *lists, parse)
		return err
	})
}

// ParseList parses the elements of a list flag. The error lists every invalid element.
func ParseList[T any](flag string, lists []string, parse func(string) (T, error)) (values []T, err error) {
	for _, text := range input.List(lists...) {
		value, invalid := parseFlag(flag, text, parse)
		values, err = append(values, value), errors.Join(err, invalid)
	}
	return values, err
}

func parseFlag[T any](flag, text string, parse func(string) (T, error)) (value T, err error) {
	if input.Trim(text) == "" {
		return value, nil
	}
	if value, err = parse(text); err != nil {
		err = fmt.Errorf("--%s: %w", flag, err)
	}
	return value, err
}
