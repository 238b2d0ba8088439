package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/namespace"
)

// undoTimeout limits each wait of an undo, which outlives the context of its request. A hook may wait until its
// context is canceled.
const undoTimeout = 5 * time.Second

// A change is a request in progress for one attachment, whose lock the caller holds. The request builds new records
// and passes them to apply. If the request fails, undo passes the original record to apply.
type change struct {
	m        *Manager
	original store.Attachment // only the ID is set if the attachment is new
	known    bool             // the attachment is not new
	held     []netip.Prefix   // the addresses that were allocated to the ID before the request

	current  store.Attachment // the record that was last applied, perhaps only in part
	admitted bool             // the hooks have seen a record that differs from the original
	existing []dns.Match      // DNS records that the request names, but that a client had added by hand
	undoing  bool
}

// change calls request, and undoes the request's effects if it fails.
func (m *Manager) change(ctx context.Context, original store.Attachment, known bool, request func(*change) error) (store.Attachment, error) {
	c := &change{m: m, original: original, known: known, current: original, held: m.cfg.Pools.Addresses(original.ID)}
	defer m.cfg.Hooks.Readdressed()
	if err := request(c); err != nil {
		return original, errors.Join(err, c.undo(context.WithoutCancel(ctx)))
	}
	return c.current, nil
}

// apply turns the current record into next, and changes everything that is derived from the record. Before it
// stores the record, it enforces the access rules, so that a later run never finds a list without its effects. It also
// removes surplus addresses and gateways from the interface, because an address must be on disk while it is in use.
//
// options is not nil for a request to attach, which also creates or completes the interface.
func (c *change) apply(ctx context.Context, next store.Attachment, options *Options) error {
	m, prev := c.m, c.current
	next.RulesLost = next.RulesLost && !next.Restricted()
	c.current = next
	if !next.Pending && !m.machine.Present(next) { // only the record is left
		return c.save(next)
	}
	if !c.undoing {
		c.existing = append(c.existing, m.Names.registeredByHand(prev, next)...)
	}
	lost, gained := without(prev.Addresses, next.Addresses), without(next.Addresses, prev.Addresses)
	rewire := options != nil || len(gained) > 0 || len(lost) > 0 || prev.Router != next.Router || prev.Hairpin != next.Hairpin
	rewire = rewire || prev.DHCP != next.DHCP
	return c.run(
		func() error { return m.cfg.Rules.Set(ctx, next) },
		func() error { return m.strip(prev, next) },
		func() error {
			// The stored record is pending too, so a later run removes the interface and frees the addresses anyway.
			if prev.Pending && next.Pending {
				m.set(next)
				return nil
			}
			return c.save(next)
		},
		func() error { return c.register(prev, next) },
		func() error {
			if !prev.SharedGateway.IsValid() && !next.SharedGateway.IsValid() {
				return nil
			}
			return m.Moves.applyGateways()
		},
		func() (err error) {
			if err = m.cfg.Rules.Sync(ctx, rewire); err == nil && rewire {
				c.current.MAC, err = m.wire(ctx, next, options, c.original.Movable())
				m.set(c.current)
			}
			return err
		},
		func() error {
			if !isClient(next) {
				return nil
			}
			if rewire || len(lost) > 0 || prev.Routes != next.Routes || prev.Pending != next.Pending {
				return m.Services.await(ctx, next)
			}
			m.Services.Refresh(next.ID) // the attachment may be a backend
			return nil
		},
	)
}

// run runs steps in order. A request stops at the first error, whereas an undo restores as much as it can.
func (c *change) run(steps ...func() error) (err error) {
	for _, step := range steps {
		if err = errors.Join(err, step()); err != nil && !c.undoing {
			break
		}
	}
	return err
}

// save puts a record into the table. An undo restores the record in memory even if the disk is full.
func (c *change) save(att store.Attachment) error {
	if stored, known := c.m.Get(att.ID); known && reflect.DeepEqual(stored, att) {
		return nil
	}
	err := c.m.Put(att)
	if err != nil && c.undoing {
		c.m.set(att)
	}
	return err
}

func (c *change) register(prev, next store.Attachment) error {
	if c.undoing {
		return c.m.Names.Replace(prev, next, c.existing...)
	}
	return c.m.Names.Replace(prev, next)
}

// admit asks the hooks about a record.
func (c *change) admit(ctx context.Context, att store.Attachment) error {
	c.admitted = !reflect.DeepEqual(att, c.original)
	return c.m.cfg.Hooks.Admit(ctx, att)
}

// undo restores the original record, and frees the addresses that the request has allocated.
func (c *change) undo(ctx context.Context) error {
	c.undoing = true
	limited, cancel := context.WithTimeout(ctx, undoTimeout)
	defer cancel()
	restore := c.restore
	if c.current.Pending {
		restore = c.removeInterface
	}
	if err := restore(limited); err != nil { // the interface may still have the addresses
		return err
	}
	if err := c.m.free(ctx, c.original.ID, without(c.m.cfg.Pools.Addresses(c.original.ID), c.held)); err != nil {
		return err
	}
	if !c.known {
		return c.m.Delete(c.original.ID)
	}
	return c.save(c.original)
}

// restore applies the original record to an interface that existed before the request. The hooks see that record
// first, so that they cover an address before the interface gets the address back.
func (c *change) restore(ctx context.Context) error {
	if c.admitted {
		limited, cancel := context.WithTimeout(ctx, undoTimeout/2)
		defer cancel()
		if err := c.m.cfg.Hooks.Admit(limited, c.original); err != nil {
			c.m.cfg.Log.Warn("hook refused the previous state of a workload", "attachment", c.original.ID, "err", err)
		}
	}
	if reflect.DeepEqual(c.current, c.original) {
		return nil
	}
	return c.apply(ctx, c.original, nil)
}

// removeInterface is like restore for an interface that the request has created.
func (c *change) removeInterface(ctx context.Context) error {
	m, att := c.m, c.current
	if c.admitted {
		m.cfg.Hooks.Gone(att) // an earlier hook may have admitted it
	}
	_ = c.register(att, store.Attachment{}) // only a registration can fail
	if len(m.Siblings(att)) == 0 {
		m.machine.Rules.Revert(att.Namespace)
	}
	if err := m.unwire(ctx, att.Port); err != nil {
		return err
	}
	m.Services.Refresh(att.ID)
	_ = m.machine.Rules.Wait(ctx, att.Namespace) // the engine retries, and Status reports the error
	return nil
}

// strip removes the addresses and gateways from an interface that prev has and next lacks.
func (m *Manager) strip(prev, next store.Attachment) error {
	if next.TAP || next.Pending { // a guest configures its own interface, and a new interface has nothing
		return nil
	}
	var steps []func(path string) error
	for old, gateway := range map[netip.Addr]netip.Addr{prev.Gateway: next.Gateway, prev.Gateway6: next.Gateway6} {
		if old.IsValid() && old != gateway {
			steps = append(steps, func(path string) error { return m.machine.ReplaceGateway(path, next.Port, old, gateway) })
		}
	}
	for _, addr := range without(prev.Addresses, next.Addresses) {
		steps = append(steps, func(path string) error { return m.machine.RemoveContainerAddress(path, next.Port, addr) })
	}
	for _, step := range steps {
		if err := m.inside(next, step); err != nil {
			return err
		}
	}
	return nil
}

// inside calls f with a path that leads to the namespace of an attachment. It fails if there is no such path.
func (m *Manager) inside(att store.Attachment, f func(path string) error) error {
	if !att.TAP && m.machine.Gone(att.Ref()) {
		return fmt.Errorf("%q: %w: the path no longer leads to the namespace of %s", att.Path(), namespace.ErrNotFound, att.ID)
	}
	return f(att.Path())
}

// wire creates the interface or completes an existing interface, and returns its MAC address. options may be nil.
// moved is as in [hostnet.Attachment].
func (m *Manager) wire(ctx context.Context, att store.Attachment, options *Options, moved bool) (mac string, err error) {
	mac = att.MAC
	if options == nil {
		options = &Options{NoMulticastRoute: true}
	}
	err = m.inside(att, func(path string) error {
		actual, err := m.cfg.Host.Attach(ctx, hostnet.Attachment{
			Port: att.Port, TAP: att.TAP, NetNS: path, Interface: att.Interface, Addresses: att.Addresses, Gateway: att.Gateway,
			Gateway6: att.Gateway6, FallbackRoute: att.FallbackRoute, Hairpin: att.Hairpin, Router: att.Router, Network: att.NetworkSubnet(),
			DHCP: att.DHCP, Owner: att.Owner, Queues: att.Queues, Moved: moved,
			MAC: options.MAC, NoMulticastRoute: options.NoMulticastRoute, IngressQdisc: options.IngressQdisc,
		})
		if errors.Is(err, hostnet.ErrAttached) && att.Keep {
			return fmt.Errorf("%w (%s keeps its identity)", err, m.cfg.Terms.Of(nodeext.TermPark))
		}
		if err != nil {
			return rules.Explain(att, err)
		}
		mac = actual.String()
		return m.inside(att, func(string) error { return nil }) // the path may have been reused in the meantime
	})
	return mac, err
}

// releaseSurplus frees the surplus addresses of a locked attachment, and withdraws the DNS records that clients
// have added for them.
func (m *Manager) releaseSurplus(ctx context.Context, att store.Attachment) error {
	if len(att.Surplus) == 0 {
		return nil
	}
	surplus := without(att.Surplus, att.Addresses)
	for _, addr := range surplus {
		m.Names.withdraw(dns.Match{Owner: att.ID, Addr: addr.Addr()})
		for _, sharer := range att.Sharers {
			m.Names.withdraw(dns.Match{Owner: sharer.Container, Addr: addr.Addr()})
		}
	}
	if err := m.free(ctx, att.ID, surplus); err != nil {
		return err
	}
	defer m.cfg.Hooks.Readdressed()
	att.Surplus = nil
	return m.Put(att)
}

// free frees the given addresses of an ID. It skips addresses that are not allocated to the ID.
func (m *Manager) free(ctx context.Context, id string, addrs []netip.Prefix) (err error) {
	for _, addr := range m.cfg.Pools.Addresses(id) {
		if overlayip.Has(addrs, addr.Addr()) {
			err = errors.Join(err, m.cfg.Pools.Free(ctx, id, addr.Addr()))
		}
	}
	return err
}

// without returns the elements of list that are not in other.
func without(list, other []netip.Prefix) (rest []netip.Prefix) {
	for _, addr := range list {
		if !slices.Contains(other, addr) {
			rest = append(rest, addr)
		}
	}
	return rest
}
