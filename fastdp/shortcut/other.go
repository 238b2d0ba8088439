//go:build !linux

package shortcut

import (
	"context"
	"errors"
)

func (s *Shortcut) serve(context.Context) error { return errors.New("eBPF needs Linux") }
