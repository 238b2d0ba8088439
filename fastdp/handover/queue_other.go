//go:build !linux

package handover

import (
	"errors"
	"fmt"
	"os"
	"runtime"
)

var errUnsupported = fmt.Errorf("hand over files on %s: %w", runtime.GOOS, errors.ErrUnsupported)

// New returns an error that wraps [errors.ErrUnsupported].
func New() (*os.File, error) { return nil, errUnsupported }

type queue struct{}

func openQueue(*os.File) (*queue, error) { return nil, errUnsupported }

func (*queue) isLocal() bool           { return false }
func (*queue) send(entry) error        { return errUnsupported }
func (*queue) receive() (entry, error) { return entry{}, errUnsupported }
func (*queue) receiveAll() []entry     { return nil }
