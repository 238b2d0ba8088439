//go:build !linux

package routing

import (
	"context"
	"errors"
)

// A Keeper applies the routing rules of one bridge. It works only on Linux.
type Keeper struct{}

func NewKeeper(string) *Keeper                      { return nil }
func (*Keeper) Set(Interfaces) (bool, error)        { return false, errors.ErrUnsupported }
func (*Keeper) Gap() error                          { return nil }
func (*Keeper) Watch(context.Context, func()) error { return errors.ErrUnsupported }
