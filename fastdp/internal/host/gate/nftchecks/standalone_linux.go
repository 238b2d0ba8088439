package nftchecks

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// A Guard is a table with guards for a program that does not use package gate. Its errors
// wrap [errors.ErrUnsupported] if the kernel has no nftables support for bridges. Only Watch may be called
// concurrently with other methods.
type Guard struct {
	cfg   Config
	table *nft.Table
	ports map[string]checks.Port
}

// New returns a Guard without ports. It does not touch the kernel.
func New(c Config) *Guard {
	return &Guard{cfg: c, table: nft.NewTable(nftables.TableFamilyBridge, c.Table, c.NetNS), ports: map[string]checks.Port{}}
}

// Unsupported marks the errors by which kernels refuse a new table. Recent kernels refuse the bridge
// family with EOPNOTSUPP. Older kernels refuse the table with EAFNOSUPPORT, or its base chain with
// ENOENT. It adds what the kernel lacks for the feature that the table belongs to.
func Unsupported(err error, feature prereq.Feature) error {
	for _, errno := range []error{unix.EOPNOTSUPP, unix.EAFNOSUPPORT, unix.ENOENT, unix.EPROTONOSUPPORT} {
		if errors.Is(err, errno) {
			return prereq.Explain(fmt.Errorf("%w (%w)", err, errors.ErrUnsupported), feature)
		}
	}
	return prereq.Explain(err, feature)
}

// Reset replaces the table and its ports in one transaction.
func (g *Guard) Reset(ports []checks.Port) error {
	wanted := map[string]checks.Port{}
	for _, p := range ports {
		if err := p.Check(); err != nil {
			return err
		}
		wanted[p.Name] = p
	}
	err := g.table.Replace(func(b *nft.Batch) {
		g.cfg.Describe(b)
		for _, p := range wanted {
			AddPort(b, p)
		}
	})
	if err == nil {
		g.ports = wanted
	}
	return Unsupported(err, prereq.PortGuards)
}

// Set guards a port, or changes its addresses. Reset must have succeeded before.
func (g *Guard) Set(p checks.Port) error {
	if err := p.Check(); err != nil {
		return err
	}
	return g.change(p.Name, &p)
}

// Delete stops guarding a port. It succeeds if the port is not guarded.
func (g *Guard) Delete(name string) error { return g.change(name, nil) }

func (g *Guard) change(name string, p *checks.Port) error {
	before, known := g.ports[name]
	if !known && p == nil {
		return nil
	}
	err := g.table.Update(func(b *nft.Batch) {
		if known {
			DeletePort(b, before)
		}
		if p != nil {
			AddPort(b, *p)
		}
	})
	if err != nil {
		return err
	}
	delete(g.ports, name)
	if p != nil {
		g.ports[name] = *p
	}
	return nil
}

// Remove removes the table. It succeeds if there is none, also on kernels that cannot have one.
func (g *Guard) Remove() error {
	clear(g.ports)
	_, err := g.table.Remove()
	return err
}

// Check returns an error if another program has changed the table since Reset.
func (g *Guard) Check() error { return g.table.Check() }

// Watch calls changed whenever Check may have a new result, until ctx is canceled.
func (g *Guard) Watch(ctx context.Context, changed func()) error { return g.table.Watch(ctx, changed) }
