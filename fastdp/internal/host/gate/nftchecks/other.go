//go:build !linux

package nftchecks

import (
	"context"
	"errors"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
)

// Guard is a table with guards. It works only on Linux.
type Guard struct{}

func New(Config) *Guard                            { return &Guard{} }
func (*Guard) Reset([]checks.Port) error           { return errors.ErrUnsupported }
func (*Guard) Set(checks.Port) error               { return errors.ErrUnsupported }
func (*Guard) Delete(string) error                 { return errors.ErrUnsupported }
func (*Guard) Remove() error                       { return nil }
func (*Guard) Check() error                        { return errors.ErrUnsupported }
func (*Guard) Watch(context.Context, func()) error { return errors.ErrUnsupported }

func Previous(string) map[string]checks.Port { return nil }
func RemoveFor(string) error                 { return nil }
