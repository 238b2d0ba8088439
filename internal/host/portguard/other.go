//go:build !linux

package portguard

import (
	"context"
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/host/repair"
)

// Guard manages the table. It works only on Linux.
type Guard struct{}

func New(Config) *Guard                            { return &Guard{} }
func (*Guard) Reset([]Port) error                  { return errors.ErrUnsupported }
func (*Guard) Set(Port) error                      { return errors.ErrUnsupported }
func (*Guard) Delete(string) error                 { return errors.ErrUnsupported }
func (*Guard) Remove() error                       { return nil }
func (*Guard) Check() error                        { return errors.ErrUnsupported }
func (*Guard) Watch(context.Context, func()) error { return errors.ErrUnsupported }

// Tables keeps the tables of a bridge. It works only on Linux.
type Tables struct{}

func Keep(*repair.Loop, TablesConfig) *Tables   { return nil }
func (*Tables) SetGuards(ra, spoof bool) error  { return errors.ErrUnsupported }
func (*Tables) SetRange(netip.Prefix) error     { return errors.ErrUnsupported }
func (*Tables) Change(before, after Port) error { return errors.ErrUnsupported }
func (*Tables) Networks() []netip.Prefix        { return nil }
func (*Tables) HasMembers() bool                { return false }
func Previous(string) map[string]Port           { return nil }
func RemoveFor(string) error                    { return nil }
