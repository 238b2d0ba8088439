package declared

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// applyNames adds the missing names of a part in one batch, which is on the disk when it returns.
func (r *run) applyNames(ctx context.Context, saved, present []backup.Name) {
	if len(saved) == 0 {
		return
	}

	exists := map[backup.Name]bool{}
	for _, n := range present {
		exists[n] = true
	}
	moved := r.movedNames()

	var batch []store.Name
	var positions []int // in r.results, for each record of the batch
	for _, n := range saved {
		n = canonicalName(n)
		n.Name = r.fullName(n.Name)
		if n.Owner == overlayip.HostID {
			n.Address = r.ownAddress(n.Address)
		}

		item := fmt.Sprintf("name %s for %s", n.Name, n.Address)
		if exists[n] {
			r.report(item, backup.Unchanged, "")
			continue
		}

		// Access lists refer to names. If the name has been pointed elsewhere since the export, its
		// old address would widen those lists.
		if addr, found := moved[n.Name]; found {
			r.report(item, backup.Differs, "the name now has the address "+addr.String())
			continue
		}

		r.create(ctx, creation{item: item, obstacle: r.nameObstacle(n)}, func(context.Context) error {
			batch = append(batch, store.Name{Name: n.Name, Owner: cmp.Or(n.Owner, externOwner), Addr: n.Address})
			positions = append(positions, len(r.results))
			return nil
		})
	}

	for i, err := range r.cfg.DNS.AddAll(batch) {
		if err != nil {
			result := &r.results[positions[i]]
			result.Outcome = backup.Failed
			result.Detail = err.Error()
		}
	}
}

func (r *run) nameObstacle(n backup.Name) error {
	if r.cfg.DNS.Table == nil {
		return errors.New("DNS is disabled on this host")
	}

	isExposed := slices.ContainsFunc(r.ownSubnets(), func(p netip.Prefix) bool { return p.Contains(n.Address) })
	if n.Owner == overlayip.HostID && !isExposed {
		return errors.New("it names the host, which has no address in the default network")
	}
	return r.familyObstacle(n.Address)
}

// movedNames maps full names to an address that they have in the cluster but not in the backup.
func (r *run) movedNames() map[string]netip.Addr {
	if r.cfg.DNS.Table == nil {
		return nil
	}

	listed, namesHost := r.savedRecords()
	moved := map[string]netip.Addr{}
	for _, e := range r.cfg.DNS.Table.Entries() {
		name := r.fullName(e.Hostname)
		if !e.Live() || listed[dns.Match{Name: name, Addr: e.Addr}] {
			continue
		}

		// The name of a host follows it to its new address.
		if e.Owner != overlayip.HostID || !namesHost[name] {
			moved[name] = cmp.Or(moved[name], e.Addr)
		}
	}
	return moved
}

// savedRecords returns the pairs of a full name and an address in the backup, and the names that
// belong to hosts.
func (r *run) savedRecords() (listed map[dns.Match]bool, namesHost map[string]bool) {
	listed = map[dns.Match]bool{}
	namesHost = map[string]bool{}

	for _, h := range r.saved.Hosts {
		for _, n := range h.Names {
			name := r.fullName(n.Name)
			listed[dns.Match{Name: name, Addr: n.Address}] = true
			if n.Owner == overlayip.HostID {
				namesHost[name] = true
			}
		}

		for _, w := range h.Workloads {
			for _, name := range w.Names {
				for _, p := range w.Addresses {
					listed[dns.Match{Name: r.fullName(name), Addr: p.Addr()}] = true
				}
			}
		}
	}
	return listed, namesHost
}
