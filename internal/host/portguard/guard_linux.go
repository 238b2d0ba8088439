package portguard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
)

// macSize is the size of a MAC address in a concatenated key, with padding.
const macSize = 8

// The sets of the table.
const (
	setHosts      = "hosts"      // ports that must not send router advertisements
	setPorts      = "ports"      // ports that must use their own addresses
	setMACs       = "macs"       // port . MAC
	setAddresses4 = "addresses4" // port . MAC . IPv4 address
	setAddresses6 = "addresses6" // port . MAC . IPv6 address
	mapTargets    = "targets"    // port : chain that accepts the port's neighbour advertisements

	setNoBroadcast = "no-broadcast" // ports with DropBroadcast; exists only with Config.Broadcast
)

// Guard manages the table. Its errors wrap [errors.ErrUnsupported] if the kernel has no nftables
// support for bridges. Only Watch may be called concurrently with other methods.
type Guard struct {
	cfg   Config
	table *nft.Table
	ports map[string]Port
}

// New returns a Guard without ports. It does not touch the kernel.
func New(c Config) *Guard {
	return &Guard{cfg: c, table: nft.NewTable(nftables.TableFamilyBridge, c.Table, c.NetNS), ports: map[string]Port{}}
}

// unsupported marks the errors by which kernels refuse a new table. Recent kernels refuse the bridge
// family with EOPNOTSUPP. Older kernels refuse the table with EAFNOSUPPORT, or its base chain with
// ENOENT.
func unsupported(err error) error {
	for _, errno := range []error{unix.EOPNOTSUPP, unix.EAFNOSUPPORT, unix.ENOENT, unix.EPROTONOSUPPORT} {
		if errors.Is(err, errno) {
			return fmt.Errorf("%w (%w); the kernel needs nftables for bridges (CONFIG_NF_TABLES_BRIDGE)", err, errors.ErrUnsupported)
		}
	}
	return err
}

// Reset replaces the table and its ports in one transaction.
func (g *Guard) Reset(ports []Port) error {
	wanted := map[string]Port{}
	for _, p := range ports {
		if err := p.Check(); err != nil {
			return err
		}
		wanted[p.Name] = p
	}
	err := g.table.Replace(func(b *nft.Batch) {
		builder{b}.build(g.cfg)
		for _, p := range wanted {
			addPort(b, p)
		}
	})
	if err == nil {
		g.ports = wanted
	}
	return unsupported(err)
}

// Set guards a port, or changes its addresses. Reset must have succeeded before.
func (g *Guard) Set(p Port) error {
	if err := p.Check(); err != nil {
		return err
	}
	return g.change(p.Name, &p)
}

// Delete stops guarding a port. It succeeds if the port is not guarded.
func (g *Guard) Delete(name string) error { return g.change(name, nil) }

func (g *Guard) change(name string, p *Port) error {
	before, known := g.ports[name]
	if !known && p == nil {
		return nil
	}
	err := g.table.Update(func(b *nft.Batch) {
		if known {
			deletePort(b, before)
		}
		if p != nil {
			addPort(b, *p)
		}
	})
	if err != nil {
		return err
	}
	if delete(g.ports, name); p != nil {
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

// readGuarded returns the ports in the kernel's table, which an earlier process may have created.
func readGuarded(table *nft.Table) map[string]Port {
	ports := map[string]Port{}
	for _, set := range []string{setHosts, setMACs, setAddresses4, setAddresses6} {
		list, _ := table.Elements(set) // there may be no table
		for _, e := range list {
			name, _, _ := bytes.Cut(e.Key, []byte{0})
			p := ports[string(name)]
			p.Name = string(name)
			if len(e.Key) >= nameSize+macSize {
				p.MAC = e.Key[nameSize : nameSize+6]
				if addr, ok := netip.AddrFromSlice(e.Key[nameSize+macSize:]); ok {
					p.Addrs = append(p.Addrs, addr)
				}
			}
			ports[p.Name] = p
		}
	}
	return ports
}

func addPort(b *nft.Batch, p Port) {
	if chain := targetChain(p); chain != "" {
		builder{b}.targets(chain, p.Addrs)
	}
	forElements(p, b.Add)
}

func deletePort(b *nft.Batch, p Port) {
	forElements(p, b.Delete)
	if chain := targetChain(p); chain != "" {
		b.DeleteChain(chain)
	}
}

// targetChain returns the name of the port's entry in mapTargets, or "" if it needs no entry.
func targetChain(p Port) string {
	if p.MAC == nil || !slices.ContainsFunc(p.Addrs, netip.Addr.Is6) {
		return ""
	}
	return nft.Identifier("targets-" + p.Name)
}

// forElements calls f for each set element that belongs to a port.
func forElements(p Port, f func(set string, e nftables.SetElement)) {
	name := make([]byte, nameSize)
	copy(name, p.Name)
	if f(setHosts, nftables.SetElement{Key: name}); p.MAC == nil {
		return
	}
	f(setPorts, nftables.SetElement{Key: name})
	if p.DropBroadcast {
		f(setNoBroadcast, nftables.SetElement{Key: name})
	}
	f(setMACs, nftables.SetElement{Key: nft.Key(name, p.MAC)})
	if chain := targetChain(p); chain != "" {
		f(mapTargets, nftables.SetElement{Key: name, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}})
	}
	for i, addr := range p.Addrs {
		switch e := (nftables.SetElement{Key: nft.Key(name, p.MAC, addr.AsSlice())}); {
		case slices.Contains(p.Addrs[:i], addr):
		case addr.Is4():
			f(setAddresses4, e)
		default:
			f(setAddresses6, e)
		}
	}
}
