//go:build !linux

package systemd

import (
	"errors"
	"os"
)

func (Config) notify(string, *os.File) error { return errors.ErrUnsupported }

func inherit(int, string) *os.File { return nil }
