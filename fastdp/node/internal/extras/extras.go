// Package extras reserves the addresses that containers add to their own interfaces.
package extras

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
)

const (
	// maxExtra limits the addresses that are reserved for one container, so that a container with
	// CAP_NET_ADMIN cannot exhaust or fragment the range.
	maxExtra = 256
	// extraInterval is the interval at which extra addresses are reserved and claims are retried.
	extraInterval = 5 * time.Second
	// claimTimeout bounds a claim, which waits for the peer that owns the address's range.
	claimTimeout = 2 * time.Second
)

// Table holds the records of the workloads.
type Table interface {
	List() []workload.Record
	Get(id string) (workload.Record, bool)
	OfPort(port string) (id string, known bool)
}

// Config configures a Reserver.
type Config struct {
	Table     Table
	Changes   func() (map[string][]netip.Prefix, error) // see hostnet.Host.TrackAddresses
	HostAddrs func() []netip.Prefix
	IPAM      *ipam.Allocator
	Range     netip.Prefix
	Nickname  string
	Log       *slog.Logger
}

// A Reserver reserves the addresses that containers add to their own interfaces, so that no peer
// allocates them, and frees them when they disappear. It reports the addresses that already had an
// owner. It is safe for concurrent use, and a nil Reserver does nothing.
type Reserver struct {
	cfg Config

	mu              sync.Mutex
	actual          map[string][]netip.Prefix // the addresses of the containers' interfaces, by port
	unusual         map[string]bool           // the ports that have extra addresses
	changes, synced int                       // synced is the number of changes of those ports when all reservations were last correct
	failed          map[extra]error           // the last claim's error
	duplicates      []Conflict                // between interfaces on this host
}

// extra is an address that the node did not give to the attachment that has it.
type extra struct {
	id   string
	addr netip.Prefix
}

// New returns nil if there is no allocator.
func New(c Config) *Reserver {
	if c.IPAM == nil {
		return nil
	}
	return &Reserver{cfg: c, failed: map[extra]error{}, actual: map[string][]netip.Prefix{}, unusual: map[string]bool{}, changes: 1}
}

// Reserve reserves the addresses that have appeared since the last call. Call it before allocating.
func (x *Reserver) Reserve(ctx context.Context) {
	if x == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	_ = x.sync(ctx, false) // Run logs the error
}

// Run keeps the reservations up to date until ctx is canceled.
func (x *Reserver) Run(ctx context.Context) error {
	if x == nil {
		return nil
	}

	var logged string
	for {
		err := x.sync(ctx, true)
		if err != nil && err.Error() != logged && ctx.Err() == nil {
			x.cfg.Log.Warn("cannot reserve the addresses that containers added", "err", err)
		}
		logged = fmt.Sprint(err)

		if backoff.Sleep(ctx, extraInterval) != nil {
			return nil
		}
	}
}

// follow applies the changes of the containers' addresses. If the reservations may need an update, it returns all
// addresses and the number of changes so far. Most hosts have no extra addresses, and never get further than this.
func (x *Reserver) follow(retry bool) (actual map[string][]netip.Prefix, changes int, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	changed, err := x.cfg.Changes() // before the table, in which an address is recorded before it is configured
	if err != nil {
		return nil, 0, err
	}
	for port, addrs := range changed {
		id, _ := x.cfg.Table.OfPort(port)
		att, _ := x.cfg.Table.Get(id)
		unusual := slices.ContainsFunc(addrs, func(addr netip.Prefix) bool { return x.isExtra(att, addr) })
		if unusual || x.unusual[port] {
			x.changes++
		}

		delete(x.unusual, port)
		if unusual {
			x.unusual[port] = true
		}

		delete(x.actual, port)
		if len(addrs) > 0 {
			x.actual[port] = addrs
		}
	}
	if x.synced == x.changes && !(retry && len(x.unusual) > 0) {
		return nil, 0, nil
	}
	return maps.Clone(x.actual), x.changes, nil
}

func (x *Reserver) isExtra(att workload.Record, addr netip.Prefix) bool {
	return x.cfg.Range.Contains(addr.Addr()) && !overlayip.Has(att.Addresses, addr.Addr())
}

// sync frees the reservations that are no longer needed and claims the missing addresses. Claims
// that have failed before are repeated only if retry is set, because they may be slow.
func (x *Reserver) sync(ctx context.Context, retry bool) error {
	actual, changes, err := x.follow(retry)
	if actual == nil {
		return err
	}
	attachments := x.cfg.Table.List()
	extras, err := x.find(attachments, actual)
	errs, held, reservations := []error{err}, map[netip.Addr]bool{}, 0
	for _, o := range x.cfg.IPAM.Owners() {
		id, reserved := strings.CutPrefix(o.Owner, workload.ExtraPrefix)
		for _, addr := range o.Addrs {
			if reserved && !slices.Contains(extras, extra{id, addr}) {
				if err := x.cfg.IPAM.Free(ctx, o.Owner, addr.Addr()); !errors.Is(err, ipam.ErrNotOwned) {
					errs = append(errs, err)
				}
			} else if len(extras) > 0 {
				held[addr.Addr()] = true
				if reserved {
					reservations++
				}
			}
		}
	}
	unheld := slices.DeleteFunc(slices.Clone(extras), func(e extra) bool { return held[e.addr.Addr()] })
	duplicates := x.findDuplicates(extras, attachments, actual)

	x.mu.Lock()
	x.duplicates, x.synced = duplicates, 0
	if reservations == len(extras) && errors.Join(errs...) == nil { // any other owner may free an address at any time
		x.synced = changes
	}
	maps.DeleteFunc(x.failed, func(e extra, _ error) bool { return !slices.Contains(unheld, e) })
	unheld = slices.DeleteFunc(unheld, func(e extra) bool { return !retry && x.failed[e] != nil })
	x.mu.Unlock()
	for _, e := range unheld {
		if !held[e.addr.Addr()] { // two containers may have added the same address
			held[e.addr.Addr()] = true
			errs = append(errs, x.claim(ctx, e))
		}
	}
	return errors.Join(errs...)
}

// find returns the extra addresses inside the range.
func (x *Reserver) find(attachments []workload.Record, actual map[string][]netip.Prefix) (list []extra, err error) {
	for _, att := range attachments {
		count := 0
		for _, addr := range actual[att.Port] {
			if !x.isExtra(att, addr) {
				continue
			}
			count++
			if count > maxExtra {
				err = fmt.Errorf("%s added more than %d addresses; the rest are not reserved", att.ID, maxExtra)
				break
			}
			// The container's prefix length may reach beyond the range, and says nothing about ownership.
			list = append(list, extra{att.ID, netip.PrefixFrom(addr.Addr(), x.cfg.Range.Bits())})
		}
	}
	return list, err
}

func (x *Reserver) claim(ctx context.Context, e extra) error {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	err := x.cfg.IPAM.Claim(ctx, workload.ExtraPrefix+e.id, e.addr)
	x.mu.Lock()
	defer x.mu.Unlock()
	if err == nil {
		delete(x.failed, e)
		x.cfg.Log.Info("reserved an address that a container added", "attachment", e.id, "addr", e.addr.Addr())
		return nil
	}
	x.failed[e] = err
	return err
}

// findDuplicates returns the extra addresses that another interface on this host has too. An
// address that is merely allocated to another local owner does not count as a conflict, because
// operators reserve virtual IP addresses that way.
func (x *Reserver) findDuplicates(extras []extra, attachments []workload.Record, actual map[string][]netip.Prefix) (list []Conflict) {
	if len(extras) == 0 {
		return nil
	}
	users := map[netip.Addr][]string{}
	for _, addr := range x.cfg.HostAddrs() {
		users[addr.Addr()] = []string{overlayip.HostID}
	}
	for _, att := range attachments {
		for _, addr := range actual[att.Port] {
			users[addr.Addr()] = append(users[addr.Addr()], att.ID)
		}
	}
	for _, e := range extras {
		if i := slices.IndexFunc(users[e.addr.Addr()], func(id string) bool { return id != e.id }); i >= 0 {
			list = append(list, Conflict{e.addr.Addr(), e.id, users[e.addr.Addr()][i] + " on " + x.cfg.Nickname})
			delete(users, e.addr.Addr())
		}
	}
	return list
}

// Conflict is node.Conflict.
type Conflict struct {
	Addr     netip.Addr
	Workload string
	Owner    string
}

// Conflicts returns the extra addresses that have a second owner.
func (x *Reserver) Conflicts() []Conflict {
	if x == nil {
		return nil
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	list := slices.Clone(x.duplicates)
	for e, err := range x.failed {
		if errors.Is(err, ipam.ErrConflict) {
			list = append(list, Conflict{e.addr.Addr(), e.id, otherOwner(err)})
		}
	}
	slices.SortFunc(list, func(a, b Conflict) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Workload, b.Workload))
	})
	return list
}

// otherOwner describes who uses the address of a refused claim.
func otherOwner(err error) string {
	if c, ok := errors.AsType[*ipam.ConflictError](err); ok {
		return cmp.Or(c.Owner, "a container on "+c.Peer)
	}
	return "a container on another host"
}
