package overlayip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/gateway6"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
)

// Pools passes each call to the allocator for the IP family concerned. The zero value allocates
// nothing. It is safe for concurrent use.
type Pools struct {
	V4 *ipam.Allocator      // nil if IPv4 addresses are not allocated
	V6 *ipam.BlockAllocator // nil if IPv6 addresses are not allocated
	// V6First puts the IPv6 address first in the result of Allocate.
	V6First bool
	Terms   nodeext.Terms // for errors
}

// allocator has the methods that both allocators share.
type allocator interface {
	AllocatePreferred(ctx context.Context, owner string, subnet netip.Prefix, p ipam.Preference) (netip.Prefix, error)
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
	Verify(ctx context.Context, owner string) ([]netip.Prefix, error)
	Free(ctx context.Context, owner string, addr netip.Addr) error
	FreeAll(ctx context.Context, owner string) error
	Lookup(owner string, subnet netip.Prefix) []netip.Prefix
	Owners() []ipam.Owned
}

// of returns the allocator for the family of addr, or nil.
func (p Pools) of(addr netip.Addr) allocator {
	switch {
	case addr.Is6() && p.V6 != nil:
		return p.V6
	case !addr.Is6() && p.V4 != nil:
		return p.V4
	}
	return nil
}

func (p Pools) all() (list []allocator) {
	if p.V4 != nil {
		list = append(list, p.V4)
	}
	if p.V6 != nil {
		list = append(list, p.V6)
	}
	if p.V6First {
		slices.Reverse(list)
	}
	return list
}

// Enabled reports whether any addresses are allocated.
func (p Pools) Enabled() bool { return p.V4 != nil || p.V6 != nil }

// Handles reports whether addresses of the family of addr are allocated.
func (p Pools) Handles(addr netip.Addr) bool { return p.of(addr) != nil }

// Disabled returns the error for a request that needs the missing allocator for the family of addr.
func Disabled(addr netip.Addr, terms nodeext.Terms) error {
	if addr.Is6() {
		return fmt.Errorf("%w: IPv6 is not enabled; %s", ipam.ErrInvalidSubnet, terms.Of(nodeext.TermEnableIPv6))
	}
	return fmt.Errorf("%w: %s has no IPv4 range", ipam.ErrInvalidSubnet, terms.Of(nodeext.TermRange))
}

// Allocate returns the owner's address in subnet or, if subnet is zero, its address in the default
// subnet of each family. After an error, the owner keeps any address that it has already got.
func (p Pools) Allocate(ctx context.Context, owner string, subnet netip.Prefix) ([]netip.Prefix, error) {
	return p.AllocatePreferred(ctx, owner, subnet, ipam.Preference{})
}

// AllocatePreferred is like Allocate, but chooses new addresses according to a preference.
func (p Pools) AllocatePreferred(ctx context.Context, owner string, subnet netip.Prefix, preference ipam.Preference) (addrs []netip.Prefix, err error) {
	from := p.all()
	if subnet.IsValid() {
		if !p.Handles(subnet.Addr()) {
			return nil, fmt.Errorf("allocate in %s: %w", subnet, Disabled(subnet.Addr(), p.Terms))
		}
		from = []allocator{p.of(subnet.Addr())}
	}
	for _, a := range from {
		addr, err := a.AllocatePreferred(ctx, owner, subnet, preference)
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// Claim records that owner uses an address. It does nothing if the family has no allocator.
func (p Pools) Claim(ctx context.Context, owner string, addr netip.Prefix) error {
	if err := p.CheckClaim(addr.Addr()); err != nil {
		return err
	}
	if a := p.of(addr.Addr()); a != nil {
		return a.Claim(ctx, owner, addr)
	}
	return nil
}

// Verify frees and returns the addresses that the owner must not use again, because another host has them.
func (p Pools) Verify(ctx context.Context, owner string) (lost []netip.Prefix, err error) {
	for _, a := range p.all() {
		more, err := a.Verify(ctx, owner)
		lost = append(lost, more...)
		if err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// Free frees an address. It succeeds if the owner does not have the address.
func (p Pools) Free(ctx context.Context, owner string, addr netip.Addr) error {
	if a := p.of(addr); a != nil {
		return unlessNotOwned(a.Free(ctx, owner, addr))
	}
	return nil
}

// FreeAll frees all of the owner's addresses. It succeeds if the owner has no addresses.
func (p Pools) FreeAll(ctx context.Context, owner string) (err error) {
	for _, a := range p.all() {
		err = errors.Join(err, unlessNotOwned(a.FreeAll(ctx, owner)))
	}
	return err
}

func unlessNotOwned(err error) error {
	if errors.Is(err, ipam.ErrNotOwned) {
		return nil
	}
	return err
}

// Owners returns all owners with their addresses of both families, sorted by owner.
func (p Pools) Owners() (merged []ipam.Owned) {
	var list []ipam.Owned
	for _, a := range p.all() {
		list = append(list, a.Owners()...)
	}
	slices.SortStableFunc(list, func(x, y ipam.Owned) int { return cmp.Compare(x.Owner, y.Owner) })
	for _, o := range list {
		if n := len(merged); n > 0 && merged[n-1].Owner == o.Owner {
			merged[n-1].Addrs = append(merged[n-1].Addrs, o.Addrs...)
		} else {
			merged = append(merged, o)
		}
	}
	return merged
}

// Addresses returns the addresses that are allocated to an owner.
func (p Pools) Addresses(owner string) (addrs []netip.Prefix) {
	for _, a := range p.all() {
		everything := netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		if a == allocator(p.V4) {
			everything = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		}
		addrs = append(addrs, a.Lookup(owner, everything)...)
	}
	return addrs
}

// Range6 returns the IPv6 range. It is zero if IPv6 is disabled or the range is not known yet.
func (p Pools) Range6() (all netip.Prefix) {
	if p.V6 != nil {
		all, _ = p.V6.Prefixes()
	}
	return all
}

// CheckClaim returns an error if no owner can claim an address.
func (p Pools) CheckClaim(addr netip.Addr) error {
	if gateway6.IsShared(addr) {
		return fmt.Errorf("%w: %s is reserved for the shared gateway", ipam.ErrConflict, addr)
	}
	if p.V6 != nil && addr.Is6() && !addr.IsGlobalUnicast() {
		return fmt.Errorf("%w %s: want a unicast IPv6 address that is not link-local", ipam.ErrInvalidSubnet, addr)
	}
	return nil
}
