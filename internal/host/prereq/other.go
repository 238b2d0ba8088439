//go:build !linux

package prereq

import (
	"context"
	"errors"
)

type prober struct{}

func startProber() prober { return prober{} }
func (prober) close()     {}

func (prober) probe(context.Context, Requirement) error {
	return errors.New("this system is not Linux")
}
