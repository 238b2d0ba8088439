// Package hostaddr manages the host's own addresses in the default network.
//
// A [Set] keeps the addresses on the bridge and in the state file, and a [Keeper] keeps them in step with the
// allocators. An [Underlay] finds the peers and DNS servers that the host must keep reaching outside the overlay,
// although their addresses lie inside its overlay subnets.
package hostaddr

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
)

// Config configures a Set.
type Config struct {
	Machine  *machine.Machine
	Bridge   string
	Adopted  bool // a previous run created the bridge
	Store    *store.Store
	Range    netip.Prefix
	IPv6     bool // IPv6 addresses are managed too
	Expose   bool // node.Settings.Expose
	Fresh    bool // there was no state file
	Imported bool // another program has managed the bridge since the last run
	// TakeOver is called if the other program has exposed the host, before that address is stored. It may be nil.
	TakeOver func() error
	Terms    nodeext.Terms
	Changed  func() // called when the result of Set.Addresses may have changed; it must not block, and may be nil
}

// exposure is an address of this host on the overlay.
type exposure struct {
	Address netip.Prefix
	Bridge  string
	// Flag means that the address was allocated for Config.Expose, and is removed without that setting.
	// Addresses that Weave Net or a client has added stay.
	Flag bool `json:",omitempty"`
	// Routed means that traffic between the subnet and other networks is not masqueraded.
	Routed bool `json:",omitempty"`
	// Released means that the host has left the cluster, and has not claimed the address again since.
	Released bool `json:",omitempty"`
}

// Set maintains the host's addresses. It stores them, so that it can restore them after the bridge was removed,
// and remove them when they are no longer configured. It is safe for concurrent use.
type Set struct {
	machine *machine.Machine
	device  string       // the bridge
	within  netip.Prefix // the range
	ipv6    bool
	terms   nodeext.Terms
	save    func([]exposure) error
	changed func()
	routing Routing // set by Start

	editing sync.Mutex // held while a new list is stored and applied; locked before changing

	changing sync.Mutex     // held while addresses are added to or removed from the bridge; locked before mu
	withheld []netip.Prefix // stored addresses that stay off the bridge until they are verified; guarded by changing
	underlay []netip.Addr   // the last result of Routing.Underlay; guarded by changing

	applying sync.Mutex       // held while the host is configured; locked after changing
	applied  hostnet.Exposure // guarded by applying

	mu      sync.Mutex // guards the fields below
	list    []exposure
	trouble error // why there is no address for Config.Expose yet
	checked bool  // the addresses are as configured, and no other host took them while this host was down
}

// Open loads the stored addresses. It removes the address for Config.Expose if that is no longer set, or if the range
// has changed. After a reboot, the stored addresses stay off the bridge until a Keeper has verified that no other
// host is using them.
func Open(c Config) (*Set, error) {
	list, recorded, err := load(c.Store)
	if err != nil {
		return nil, err
	}
	if !recorded || c.Imported { // Weave Net may have changed the IPv4 addresses since
		found, err := findExposures(c, list)
		if err != nil {
			return nil, err
		}
		if err := c.noteTakeover(list, found); err != nil {
			return nil, err
		}
		list = append(found, ofFamily(list, true)...)
	}
	e := &Set{machine: c.Machine, device: c.Bridge, within: c.Range, ipv6: c.IPv6, terms: c.Terms, changed: c.Changed, save: func(list []exposure) error { return save(c.Store, list) }}
	for _, x := range list {
		stays := !x.Flag || c.Expose && c.Range.Contains(x.Address.Addr())
		if x.Address.Addr().Is6() { // the Keeper replaces it if the range has changed
			stays = c.IPv6 && (!x.Flag || c.Expose)
		}
		if !stays || x.Bridge != e.device {
			if err := c.Machine.RemoveAddress(x.Bridge, x.Address); err != nil {
				return nil, err
			}
		}
		if stays {
			x.Bridge = e.device
			e.list = append(e.list, x)
		}
	}
	if !recorded || !slices.Equal(list, e.list) {
		if err := e.save(e.list); err != nil {
			return nil, err
		}
	}
	present, _ := e.Actual()
	e.withheld = slices.DeleteFunc(e.Addresses(), func(addr netip.Prefix) bool {
		return slices.Contains(present, addr) || !c.Range.Contains(addr.Addr())
	})
	return e, nil
}

// noteTakeover calls TakeOver if Weave Net has added one of the found addresses. Without imported data, such an address
// may as well be from a run whose state file is lost.
func (c Config) noteTakeover(stored, found []exposure) error {
	isNew := func(x exposure) bool { return !slices.Contains(stored, x) }
	if c.TakeOver == nil || !c.Imported || !slices.ContainsFunc(found, isNew) {
		return nil
	}
	return c.TakeOver()
}

// findExposures returns the bridge's addresses that are stored or lie in the range. An address without a record
// belongs to Config.Expose if the bridge was created by a release that kept no records. Otherwise it comes from
// Weave Net, or from a run whose state file is lost.
func findExposures(c Config, stored []exposure) (list []exposure, err error) {
	addrs, err := c.Machine.Addresses(c.Bridge)
	flag := c.Adopted && !c.Imported && (c.Expose || !c.Fresh)
	for _, addr := range addrs {
		if i := slices.IndexFunc(stored, func(x exposure) bool { return x.Address == addr }); i >= 0 {
			list = append(list, stored[i])
		} else if c.Range.Contains(addr.Addr()) {
			list = append(list, exposure{Address: addr, Bridge: c.Bridge, Flag: flag})
		}
	}
	return list, err
}

// Addresses returns the configured addresses.
func (e *Set) Addresses() []netip.Prefix {
	e.mu.Lock()
	defer e.mu.Unlock()
	return addressesOf(e.list)
}

func addressesOf(exposures []exposure) (list []netip.Prefix) {
	for _, x := range exposures {
		list = append(list, x.Address)
	}
	return list
}

// Actual returns the addresses that are on the bridge, and the reason why a configured address is
// missing.
func (e *Set) Actual() (list []netip.Prefix, trouble string) {
	wanted := e.Addresses()
	has, err := e.machine.Addresses(e.device)
	if err == nil && e.ipv6 {
		var has6 []netip.Prefix
		has6, err = e.machine.Addresses6(e.device)
		has = append(has, has6...)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err = cmp.Or(e.trouble, err); err != nil {
		trouble = err.Error()
	}
	return slices.DeleteFunc(has, func(addr netip.Prefix) bool {
		return !slices.Contains(wanted, addr) && !e.within.Contains(addr.Addr())
	}), trouble
}

// Trouble returns the reason why a configured address is missing. Unlike Actual, it does not ask the kernel.
func (e *Set) Trouble() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.trouble == nil {
		return ""
	}
	return e.trouble.Error()
}

// Usable is like Actual, but returns no addresses until the Keeper has verified them. A container
// would otherwise get a gateway that is about to be replaced.
func (e *Set) Usable() (list []netip.Prefix, trouble string) {
	list, trouble = e.Actual()
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.checked {
		return nil, trouble
	}
	return list, trouble
}

// Taken returns the host's addresses, including addresses that were added to the bridge by hand.
// They must not be allocated to containers.
func (e *Set) Taken() []netip.Prefix {
	actual, _ := e.Actual()
	return union(e.Addresses(), actual)
}

// Owned is like Taken, but omits the addresses that the host has given up with [Set.Withhold].
func (e *Set) Owned() []netip.Prefix { return slices.DeleteFunc(e.Taken(), e.isReleased) }

func (e *Set) isReleased(addr netip.Prefix) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.ContainsFunc(e.list, func(x exposure) bool { return x.Released && x.Address == addr })
}

// setFlag sets the address for Config.Expose, and replaces the previous address of that IP family.
func (e *Set) setFlag(addr netip.Prefix) error {
	return e.change(func(list []exposure) []exposure {
		list = slices.DeleteFunc(list, func(x exposure) bool {
			return x.Flag && x.Address != addr && x.Address.Addr().Is6() == addr.Addr().Is6()
		})
		if !slices.ContainsFunc(list, func(x exposure) bool { return x.Address == addr }) {
			list = append(list, exposure{Address: addr, Bridge: e.device, Flag: true})
		}
		return list
	})
}

// Add adds an address for a client.
func (e *Set) Add(addr netip.Prefix, masquerade bool) error {
	if err := input.CheckAddress(addr); err != nil {
		return err
	}
	if addr.Addr().Is6() && !e.ipv6 {
		return fmt.Errorf("expose %s: %w", addr, overlayip.Disabled(addr.Addr(), e.terms))
	}
	return e.change(func(list []exposure) []exposure {
		i := slices.IndexFunc(list, func(x exposure) bool { return x.Address == addr })
		if i < 0 {
			return append(list, exposure{Address: addr, Bridge: e.device, Routed: !masquerade})
		}
		list[i].Routed = !masquerade
		return list
	})
}

// Remove removes an address, even if another program added it.
func (e *Set) Remove(addr netip.Prefix) error {
	err := e.change(func(list []exposure) []exposure {
		return slices.DeleteFunc(list, func(x exposure) bool { return x.Address == addr })
	})
	return errors.Join(err, e.machine.RemoveAddress(e.device, addr))
}

// replace exchanges addr for by, which the host may already have.
func (e *Set) replace(addr, by netip.Prefix) error {
	return e.change(func(list []exposure) []exposure {
		i := slices.IndexFunc(list, func(x exposure) bool { return x.Address == addr })
		switch {
		case i < 0: // removed meanwhile
		case slices.ContainsFunc(list, func(x exposure) bool { return x.Address == by }):
			return slices.Delete(list, i, i+1)
		default:
			list[i].Address = by
		}
		return list
	})
}

// RemoveAll removes all addresses.
func (e *Set) RemoveAll() error { return e.change(func([]exposure) []exposure { return nil }) }

// change replaces the list with the result of edit. It stores the new list before it changes the bridge.
func (e *Set) change(edit func([]exposure) []exposure) error {
	e.editing.Lock()
	defer e.editing.Unlock()
	e.mu.Lock()
	old := e.list
	e.mu.Unlock()
	list := edit(slices.Clone(old))
	if err := e.save(list); err != nil {
		return err
	}
	e.changing.Lock() // only now, so that the host's rules do not wait for the disk
	defer e.changing.Unlock()
	e.underlay = e.routing.underlay(context.Background(), addressesOf(list))
	if err := e.apply(list); err != nil {
		_ = e.apply(old) // the first error is the cause
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = list
	if e.changed != nil && !slices.Equal(old, list) {
		e.changed()
	}
	return nil
}

func (e *Set) setTrouble(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.trouble, e.checked = err, e.checked || err == nil
}

// load returns the stored addresses. Recorded is false if the list was never stored.
func load(s *store.Store) (list []exposure, recorded bool, err error) {
	recorded, err = s.Lookup(store.KeyExposures, &list)
	var list6 []exposure
	_, err6 := s.Lookup(store.KeyExposures6, &list6)
	return append(list, list6...), recorded, errors.Join(err, err6)
}

func save(s *store.Store, list []exposure) error {
	if list6 := ofFamily(list, true); len(list6) > 0 || s.Get(store.KeyExposures6, new([]exposure)) {
		if err := s.Set(store.KeyExposures6, list6); err != nil {
			return err
		}
	}
	return s.Set(store.KeyExposures, ofFamily(list, false))
}

func ofFamily(list []exposure, v6 bool) []exposure {
	return slices.DeleteFunc(slices.Clone(list), func(x exposure) bool { return x.Address.Addr().Is6() != v6 })
}

// Reset forgets all stored addresses. It removes the address for Config.Expose from its bridge, because a bridge
// that another program created is not deleted.
func Reset(s *store.Store, removeAddress func(device string, addr netip.Prefix) error) error {
	list, _, err := load(s)
	errs := []error{err}
	for _, x := range list {
		if x.Flag {
			errs = append(errs, removeAddress(x.Bridge, x.Address))
		}
	}
	return errors.Join(append(errs, save(s, nil))...)
}

// union returns the elements of both lists, sorted and without duplicates.
func union(x, y []netip.Prefix) []netip.Prefix {
	all := slices.Concat(x, y)
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}
