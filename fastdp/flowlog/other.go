//go:build !linux

package flowlog

import (
	"context"
	"errors"
)

func (*Recorder) record(context.Context) error { return errors.ErrUnsupported }

func revert(string) error { return nil }
