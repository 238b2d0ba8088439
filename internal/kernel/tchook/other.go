//go:build !linux

package tchook

import (
	"context"
	"errors"

	"golang.org/x/net/bpf"
)

// A Keeper maintains the checks and the seals of one bridge's ports. It works only on Linux.
type Keeper struct{}

func NewKeeper(string) *Keeper { return nil }
func (*Keeper) SetChecks(Port, []bpf.Instruction, []bpf.Instruction) (bool, error) {
	return false, errors.ErrUnsupported
}
func (*Keeper) Clear(string, int) error                   { return nil }
func (*Keeper) HasChecks(Port) bool                       { return false }
func (*Keeper) Has(int) bool                              { return false }
func (*Keeper) Gaps() error                               { return nil }
func (*Keeper) Watch(context.Context, func(string)) error { return errors.ErrUnsupported }
func Sealed([]string) map[string]bool                     { return nil }
func Remove(string) error                                 { return nil }
func HasTCX() bool                                        { return false }
