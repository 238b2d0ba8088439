//go:build !linux

package bridged

import "errors"

func openKernel(Config, handler) (kernel, error) { return nil, errors.ErrUnsupported }

// Probe returns errors.ErrUnsupported.
func Probe() error { return errors.ErrUnsupported }

// Remove returns errors.ErrUnsupported.
func Remove(string) ([]uint16, error) { return nil, errors.ErrUnsupported }
