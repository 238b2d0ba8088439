//go:build !linux

package backstop

import (
	"context"
	"errors"
)

// Keeper applies the backstop of one bridge. It works only on Linux.
type Keeper struct{}

func NewKeeper(string) *Keeper                              { return nil }
func (*Keeper) SetFilter(string, int, Filter) (bool, error) { return false, errors.ErrUnsupported }
func (*Keeper) SetRouting(Routing) (bool, error)            { return false, errors.ErrUnsupported }
func (*Keeper) Filtered(int) bool                           { return false }
func (*Keeper) Gaps() error                                 { return nil }
func (*Keeper) Watch(context.Context, func(string)) error   { return errors.ErrUnsupported }
func Remove(string) error                                   { return nil }
