package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
)

const (
	usualAddresses = 300
	busyCallers    = 64
)

// allocator is what ipam.Allocator and ipam.BlockAllocator have in common.
type allocator interface {
	Run(context.Context) error
	Allocate(ctx context.Context, owner string, subnet netip.Prefix) (netip.Prefix, error)
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
	Free(ctx context.Context, owner string, addr netip.Addr) error
	FreeAll(ctx context.Context, owner string) error
	Lookup(owner string, subnet netip.Prefix) []netip.Prefix
	Owners() []ipam.Owned
}

// An allocatorFixture has two allocators of one type with the same owners. Only one allocator has a store.
type allocatorFixture struct {
	inputs
	ipv6           bool
	owners         []string
	memory, stored allocator
	status         func() any
}

func (f *allocatorFixture) name() string {
	if f.ipv6 {
		return "ipam.BlockAllocator"
	}
	return "ipam.Allocator"
}

func (f *allocatorFixture) about() string {
	return fmt.Sprintf("%s: %d addresses", f.name(), f.in.count(usualAddresses))
}

func (f *allocatorFixture) calls(ctx context.Context) []call {
	allocate := func(a allocator, owner string) error {
		return errors.Join(errorOf(a.Allocate(ctx, owner, netip.Prefix{})), a.FreeAll(ctx, owner))
	}
	lookup := func(owner string) (netip.Prefix, bool) {
		addrs := f.memory.Lookup(owner, netip.Prefix{})
		if len(addrs) == 0 {
			return netip.Prefix{}, false
		}
		return addrs[0], true
	}

	return []call{
		{item(f.name() + ".Lookup"), func() error { return found(lookup(pick(f.random, f.owners))) }},
		{listing(f.name() + ".Owners"), value(func() any { return f.memory.Owners() })},
		{item(f.name() + ".Status"), value(func() any { return f.status() })},
		{item(f.name() + ".Free and Claim"), func() error {
			owner := pick(f.random, f.owners)
			addr, _ := lookup(owner) // Claim refuses the zero address
			return errors.Join(f.memory.Free(ctx, owner, addr.Addr()), f.memory.Claim(ctx, owner, addr))
		}},
		{item(f.name() + ".Allocate and FreeAll"), func() error { return allocate(f.memory, "new") }},
		{item(f.name() + ", the same with a store"), func() error { return allocate(f.stored, "new") }},
		{item(fmt.Sprintf("%s, %d such calls at once", f.name(), busyCallers)), func() error {
			var callers errgroup.Group
			for i := range busyCallers {
				callers.Go(func() error { return allocate(f.stored, fmt.Sprint("new", i)) })
			}
			return callers.Wait()
		}},
	}
}

func (f *allocatorFixture) open(ctx context.Context, g *group, dir string) error {
	store, err := ipam.OpenStore(filepath.Join(dir, "ipam.db"))
	if err != nil {
		return err
	}
	g.add(store.Close)

	if f.stored, err = f.newAllocator(store); err != nil {
		return err
	}
	if f.memory, err = f.newAllocator(ipam.NoStore()); err != nil {
		return err
	}
	g.run(ctx, f.stored.Run, f.memory.Run)

	// Concurrent callers share the writes to the store.
	var callers errgroup.Group
	callers.SetLimit(busyCallers)
	f.owners = f.in.labels("owner", usualAddresses)
	for _, owner := range f.owners {
		callers.Go(func() error {
			return errors.Join(errorOf(f.memory.Allocate(ctx, owner, netip.Prefix{})), errorOf(f.stored.Allocate(ctx, owner, netip.Prefix{})))
		})
	}
	return callers.Wait()
}

// newAllocator returns an allocator without peers, and points f.status to it.
func (f *allocatorFixture) newAllocator(store ipam.Store) (allocator, error) {
	bus := gossip.SoloBus(hostPeer(0))
	if f.ipv6 {
		a, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, Range: netip.MustParsePrefix("fd00:32::/48"), Store: store})
		f.status = func() any { return a.Status() }
		return a, err
	}

	a, err := ipam.New(ipam.Config{Bus: bus, Universe: netip.MustParsePrefix(scaleRange), Bootstrap: ipam.Seed(hostPeer(0)), Store: store})
	f.status = func() any { return a.Status() }
	return a, err
}
