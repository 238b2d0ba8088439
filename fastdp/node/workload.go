package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

var (
	// ErrNotAttached is wrapped by the errors of requests for a workload that does not exist.
	ErrNotAttached = workload.ErrNotAttached
	// ErrOtherNetwork is wrapped by the error of Attach if the interface exists in another network.
	ErrOtherNetwork = workload.ErrOtherNetwork
	// ErrElsewhere is wrapped by the errors of requests for a movable workload that another host has.
	ErrElsewhere = workload.ErrElsewhere
	// ErrUnsupported is wrapped by the errors of requests that the node's configuration or kernel does not permit.
	ErrUnsupported = workload.ErrUnsupported
)

// Health says whether a workload should get traffic. The zero value means that it is ready.
type Health string

// NotReady and Unhealthy are the values of Health other than ready. A workload in either state
// receives a service's connections only if the service has no ready backend.
const (
	NotReady  Health = "not ready" // starting, paused or stopping
	Unhealthy Health = "unhealthy" // also omitted from DNS answers that have a healthy workload
)

// A Workload is the interface of a container or a virtual machine on the overlay. A container with
// several interfaces is several workloads. A Workload is a copy, so the caller may modify its
// slices, access lists and labels.
type Workload struct {
	ID        string
	NetNS     string // a path of the namespace; empty for a virtual machine, or if the path now leads elsewhere
	Interface string // the name of the interface in that namespace
	TAP       bool   // Port is a TAP device for a hypervisor to open
	Port      string // the name of the device on the host
	Network   string // the name of the named network; empty in the default network
	NetworkID string

	// DHCP, Owner and Queues describe a TAP device, as in [Request].
	DHCP          bool
	Owner, Queues int

	// MAC, MTU, Addresses and the gateways are configured in a namespace. A virtual machine must configure
	// them itself, or use DHCP. MAC is nil and Addresses is empty while the first Attach is still in progress.
	// Addresses is also empty after [Request.NoAddress].
	MAC               net.HardwareAddr
	MTU               int
	Addresses         []netip.Prefix
	Gateway, Gateway6 netip.Addr // zero without Request.DefaultRoute
	// Resolver is the name server for the workload's resolv.conf, and Domain is its search domain. The node
	// does not write that file. Resolver is zero unless the host has an address that the workload can reach,
	// and listens there on port 53.
	Resolver netip.Addr
	Domain   string

	// Names are the workload's registered DNS names, which excludes requested names in other
	// domains. In a named network, each name includes the network's name and the domain.
	Names           []string
	Service         string // the full name of the service of which the workload is a backend
	Health          Health
	Routes          RouteMode // empty unless the workload has made a choice
	Labels          map[string]string
	Hairpin, Router bool
	AllowAddresses  []netip.Prefix

	AllowFrom, AllowTo *allow.List // nil for a direction that is open

	// Keep, Movable and Incoming are as in [Request]. Incoming becomes false when the guest has arrived.
	Keep, Movable, Incoming bool

	// Adopted is true for a container that was found on the bridge without a record.
	Adopted bool
	// Unplugged is true if the interface does not exist, usually because the container has exited. The
	// addresses stay reserved until the end of the grace period, or until Detach if Keep is set.
	Unplugged bool
	// Changed is when the addresses last changed, or zero if that was in a previous run.
	Changed time.Time
}

// describe converts an attachment whose interface is known to exist, or not.
func (n *Node) describe(att workload.Record, present bool) Workload {
	w := Workload{
		ID: att.ID, NetNS: att.Path(), Interface: att.Interface, TAP: att.TAP, Port: att.Port, Network: att.Network, NetworkID: att.NetworkID,
		MTU: att.MTU, Addresses: slices.Clone(att.Addresses), Gateway: att.Gateway, Gateway6: att.Gateway6,
		Names: n.attachments.Names.Listed(att), Service: att.Service, Health: Health(att.Health), Labels: maps.Clone(att.Labels), Routes: RouteMode(att.Routes),
		Hairpin: att.Hairpin, Router: att.Router, Adopted: att.Adopted, Unplugged: !present, Changed: n.attachments.Changed(att.ID),
	}
	w.AllowFrom, w.AllowTo = cloneList(att.AllowFrom), cloneList(att.AllowTo)
	w.AllowAddresses = slices.Clone(att.AllowAddresses)
	w.DHCP, w.Owner, w.Queues = att.DHCP, att.Owner, att.Queues
	w.Keep, w.Movable, w.Incoming = att.Keep, att.Movable(), att.Phase == workload.Incoming
	w.MAC, _ = net.ParseMAC(att.MAC) // it may be empty
	if !n.settings.NoDNS && !att.IsHost() {
		w.Resolver = n.dns.ResolverFor(att, n.attachments.Gateways.HostAddresses(att))
		w.Domain = strings.Trim(n.settings.Resolver.Domain, ".")
	}
	return w
}

// Workloads returns the workloads of this host, sorted by ID. It includes workloads that a previous
// run has attached.
func (n *Node) Workloads() (list []Workload) {
	ports, _ := n.host.Ports() // the list is only a shortcut: it may lack a port that is new
	for _, att := range withoutSuperseded(n.attachments.List()) {
		if !att.IsHost() {
			list = append(list, n.describe(att, attach.Ports(ports).Has(att.Port) || n.machine.Present(att)))
		}
	}
	return list
}

// withoutSuperseded deletes the records of exited workloads whose address has passed to another workload. Detach
// frees the addresses before it deletes the record, so that a crash cannot leak them.
func withoutSuperseded(records []workload.Record) []workload.Record {
	exited := func(att workload.Record) bool { return att.Phase == workload.Unplugged && !att.Keep }
	if !slices.ContainsFunc(records, exited) {
		return records
	}

	inUse := map[netip.Addr]bool{}
	for _, att := range records {
		if exited(att) {
			continue
		}
		for _, p := range att.Addresses {
			inUse[p.Addr()] = true
		}
	}

	passedOn := func(p netip.Prefix) bool { return inUse[p.Addr()] }
	return slices.DeleteFunc(records, func(att workload.Record) bool {
		return exited(att) && slices.ContainsFunc(att.Addresses, passedOn)
	})
}

// Workload returns the workload with an ID.
func (n *Node) Workload(id string) (w Workload, ok bool) {
	att, known := n.attachments.Get(id)
	if !known || att.IsHost() {
		return w, false
	}
	return n.describe(att, n.machine.Present(att)), true
}

// Search returns the workloads that a person may mean by text, sorted by ID. Unlike [Node.Workloads], its cost does
// not depend on the number of workloads. It finds a workload by:
//
//   - its ID, its port, or one of its addresses
//   - the ID of a container that uses it, or at least the first 8 digits of a hexadecimal ID
//   - its network namespace, given as in [Request.NetNS]
//   - the name of its pod, with or without "NAMESPACE/"
//   - the first labels of one of its Names
//
// The result may include workloads whose names only begin alike. It also includes the host's own
// interfaces in named networks; see [Node.HostInterfaces].
func (n *Node) Search(text string) (list []Workload) {
	for _, att := range n.attachments.Search(text) {
		if !n.isSuperseded(att) && (!att.IsHost() || att.Phase != workload.Pending) {
			list = append(list, n.describe(att, n.machine.Present(att)))
		}
	}
	return list
}

// isSuperseded reports whether withoutSuperseded would delete a record from the list of all records.
func (n *Node) isSuperseded(att workload.Record) bool {
	related := []workload.Record{att}
	for _, addr := range att.Addresses {
		related = append(related, n.attachments.WithAddress(addr.Addr())...)
	}
	return !slices.ContainsFunc(withoutSuperseded(related), func(other workload.Record) bool { return other.ID == att.ID })
}

// Find returns the ID of the workload in a network namespace. It fails if the namespace has several workloads.
func (n *Node) Find(netns string) (id string, err error) { return n.attachments.Find(netns) }

// Attach connects a network namespace or a virtual machine to the overlay. It waits until addresses are
// allocated, which may need other peers, so give ctx a deadline.
//
// Attach is idempotent: a repeated request adds anything that is missing and removes nothing. A
// workload that has exited keeps only its addresses, labels and access rules; see [Request.Keep]. If Attach fails,
// it undoes its own changes, except that the host stays a member of the workload's named network. If the process is
// killed during Attach, the next run removes the new interface.
//
// A host that has peers, but has never reached them, cannot tell whether an unknown ID belongs to a movable
// workload. Attach then waits for the peers, unless the host is the seed with the lowest name, or has a quorum
// of one. A request without an ID does not wait on any seed, nor on a host without a range if it has Addresses.
//
// The error wraps [hostnet.ErrNoNetNS] if the namespace does not exist, [network.ErrNotFound] if
// the network does not exist, and [ipam.ErrConflict] if an address is in use.
func (n *Node) Attach(ctx context.Context, r Request) (w Workload, err error) {
	defer n.attachStats.record(time.Now(), &err)
	req, err := r.check()
	if err != nil {
		return w, err
	}
	if err := r.checkNoAddress(n.settings.Host.SpoofGuard, n.terms); err != nil {
		return w, err
	}
	req.Resolver = !r.NoResolver && !n.settings.NoDNS
	err = n.do(ctx, func(ctx context.Context) error {
		att, err := n.attachments.Attach(ctx, req)
		if err == nil {
			w = n.describe(att, true)
			n.unguarded.note(att) // a guest keeps the guards that it had on its previous host
			n.dns.Rebind()
		}
		return err
	})
	return w, err
}

// Update changes a workload without recreating its interface. The edit function may change Names, Service, Health,
// Routes, Labels, AllowFrom and AllowTo, set Keep, and remove some of the Addresses. If edit or Update fails, nothing changes. Other requests for the
// workload wait until edit has returned. [Hooks.Admit] is called only if an address is removed.
//
// If AllowFrom or AllowTo changes, Update cuts off the open connections that the new list denies
// before it returns.
func (n *Node) Update(ctx context.Context, id string, edit func(*Workload) error) error {
	return n.do(ctx, func(ctx context.Context) error {
		return n.attachments.Edit(ctx, id, func(att *workload.Record) (err error) {
			known := att.Identity
			present := n.machine.Present(*att)
			fixed, w := n.describe(*att, present), n.describe(*att, present)
			w.Labels = maps.Collect(maps.All(w.Labels)) // never nil
			if err := edit(&w); err != nil {
				return err
			}
			fixed.Names, fixed.Service, fixed.Health, fixed.Labels, fixed.Addresses = w.Names, w.Service, w.Health, w.Labels, w.Addresses
			fixed.AllowFrom, fixed.AllowTo = w.AllowFrom, w.AllowTo
			fixed.Keep = w.Keep
			fixed.Resolver, fixed.Routes = w.Resolver, w.Routes
			if !reflect.DeepEqual(fixed, w) {
				return errors.New("only the names, service, health, routes, labels, access rules and addresses of a workload can be updated")
			}
			if string(w.Health) != att.Health {
				err = w.Health.check()
			}
			if !slices.Equal(w.Names, n.attachments.Names.Listed(*att)) && err == nil {
				att.Names, err = checkNames(w.Names, len(w.Addresses))
			}
			att.Service, att.Health, att.Labels, att.Addresses = w.Service, string(w.Health), maps.Clone(w.Labels), slices.Clone(w.Addresses)
			if len(att.Labels) == 0 {
				att.Labels = nil
			}
			if err == nil {
				att.AllowFrom, att.AllowTo, err = checkLists(w.AllowFrom, w.AllowTo)
			}
			if err == nil {
				err = allow.CheckNewLists(att.AllowFrom, att.AllowTo, known.AllowFrom, known.AllowTo)
			}
			att.Keep = w.Keep
			att.Routes = string(w.Routes)
			return cmp.Or(err, w.Routes.check(w.TAP, w.DHCP), checkLabels(w.Labels))
		})
	})
}

func (h Health) check() error {
	if h != "" && h != NotReady && h != Unhealthy {
		return fmt.Errorf("unknown health %q (valid: empty, %q, %q)", h, NotReady, Unhealthy)
	}
	return nil
}

// Detach removes a workload's names and interface, and frees its addresses.
func (n *Node) Detach(ctx context.Context, id string) error {
	return n.do(ctx, func(ctx context.Context) error { return n.attachments.Detach(ctx, id, false) })
}

// Unplug is like Detach, but keeps the addresses reserved for [Settings.Grace], as if the workload
// had exited. Use it for a workload that may restart, or if other hosts could confuse the workload
// with the next owner of its address. The workload's Health is "exited" until it is attached again.
// A kept workload stays parked for any length of time.
func (n *Node) Unplug(ctx context.Context, id string) error {
	return n.do(ctx, func(ctx context.Context) error { return n.attachments.Detach(ctx, id, true) })
}
