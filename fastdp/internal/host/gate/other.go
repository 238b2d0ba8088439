//go:build !linux

package gate

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// A Keeper protects the ports of one bridge. It works only on Linux.
type Keeper struct {
	records
	Unisolated error
}

func Open(*repair.Loop, Config) (*Keeper, error)  { return nil, errors.ErrUnsupported }
func (*Keeper) Set(Port) (bool, error)            { return false, errors.ErrUnsupported }
func (*Keeper) Filter(string, int) (bool, error)  { return false, errors.ErrUnsupported }
func (*Keeper) Filtered(int) bool                 { return false }
func (*Keeper) Unfilter(string, int) error        { return nil }
func (*Keeper) Unprotect(string, int) error       { return nil }
func (*Keeper) SetNetworksExist(bool)             {}
func (*Keeper) SetPeerGuard(PeerGuard) bool       { return false }
func (*Keeper) RemoveIsolation() error            { return nil }
func (*Keeper) PinnedMAC(string) net.HardwareAddr { return nil }
func (*Keeper) SetAddressRanges([]netip.Prefix)   {}
func (*Keeper) Unguarded() error                  { return nil }
func (*Keeper) GuardDrops() uint64                { return 0 }
func (*Keeper) Gaps() error                       { return nil }
func (*Keeper) UnsealPolicies(string) error       { return nil }
func (*Keeper) AddSource(SourceConfig) *Source    { return nil }
func (*Keeper) HasSource(Kind) bool               { return false }
func (*Keeper) SupportsLists() bool               { return false }
func Remove(string) error                         { return nil }

// A Source is one origin of lists. It works only on Linux.
type Source struct{}

func (*Source) Prepare(func() []netip.Prefix) error             { return errors.ErrUnsupported }
func (*Source) Stage(Change)                                    {}
func (*Source) Apply(Change) error                              { return errors.ErrUnsupported }
func (*Source) Sealed([]string) map[string]bool                 { return nil }
func (*Source) Review(func(Flow) Fate) (int, error)             { return 0, errors.ErrUnsupported }
func (*Source) ReadLog(context.Context, func(acl.Denial)) error { return errors.ErrUnsupported }
func (*Source) Err() error                                      { return errors.ErrUnsupported }
func (*Source) Unlogged() uint64                                { return 0 }
