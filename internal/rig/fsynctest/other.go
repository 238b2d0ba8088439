//go:build !linux

package fsynctest

import "errors"

func filterThread() error { return errors.ErrUnsupported }
