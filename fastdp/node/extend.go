package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Parts are the engines of a node. They offer the features for which [Node] has no method. The node runs and
// closes them. Do not use them to change the addresses, names or interfaces of workloads. Router.Leave would stop
// the node's data plane too, so call [Node.Leave] instead.
type Parts struct {
	Router   *mesh.Router
	Switch   *vswitch.Switch
	Host     *hostnet.Host        // nil in package nodetest
	Shortcut *shortcut.Shortcut   // nil if it is not used
	IPAM     *ipam.Allocator      // nil without IPv4
	IPAM6    *ipam.BlockAllocator // nil without IPv6
	Networks *network.Registry    // creates and lists networks and services; nil without IPv4
	Names    *dns.Table           // nil with Settings.NoDNS
}

// Parts returns the node's engines.
func (n *Node) Parts() Parts {
	e := n.engines
	return Parts{
		Router: e.Router, Switch: e.Switch, Host: n.host.Public(), Shortcut: n.tunnels.Shortcut,
		IPAM: e.IPAM, IPAM6: e.IPAM6, Networks: e.Networks, Names: n.dns.Table,
	}
}

// Hooks let a program take part in the life of workloads, for example to enforce policies. Every field is
// optional. Hooks for different workloads run concurrently.
type Hooks struct {
	// Admit decides about a request to attach a workload. An error fails the request. Admit must not make another
	// request for the same workload.
	//
	// For a new interface, Admit is called when the interface exists and the workload's names resolve, but the
	// workload is not a backend yet. An error removes the interface, as does a kill of the process. For an existing
	// interface, Admit is called before anything changes, with the workload as it is going to be. Update calls
	// Admit after it has removed an address from the interface, and before it frees the address.
	//
	// If a change to an existing interface fails after Admit was called, Admit is called once more with the previous
	// state of the workload. It cannot refuse that state.
	Admit func(context.Context, Workload) error
	// Gone is called when a workload is refused, detached, unplugged or released after its grace period, before
	// its addresses are freed. It may be called more than once, and must not make a request for that workload.
	Gone func(id string)
	// Check is called for each workload that has its interface: after its port has changed, and every
	// 10 seconds for 128 workloads in turn. Its errors appear in Status. A call that is slow or fails
	// delays only the further checks and repairs of the same workload.
	Check func(context.Context, Workload) error
	// Linger returns how long to postpone the grace period of a workload that was unplugged at the given time,
	// for example while its runtime is restarting.
	Linger func(w Workload, unplugged time.Time) time.Duration
	// Claim is called for the addresses that ARP and neighbour discovery announce; see
	// [vswitch.Forwarder.ObserveClaims]. It must not block.
	Claim func(vswitch.Claim)
	// Denied is called for the packets that a workload's access rules deny and that would have opened a connection,
	// up to 500 a second in each direction. It is also called for up to 500 denied names a second; see
	// [allow.Denial.Name]. Calls do not overlap. While it blocks, further reports are dropped.
	Denied func(allow.Denial)
	// NameChanged is called when a DNS name of the cluster may have gained or lost a record; see [dns.Config.OnName].
	// It must not block or call the node. Note the name, and read its records later from [Parts.Names].
	NameChanged func(name string)
	// Problems returns the program's own problems, which Status lists after the problems of the node. It must not
	// call Status.
	Problems func() []problem.Problem
	// NeedsNetfilter, if not empty, keeps all frames on the bridge, where netfilter sees them. It is the reason
	// that Status gives for not using the eBPF shortcut.
	NeedsNetfilter string
}

// Hook adds hooks, which run in the order of their addition. It panics unless it is called in [Config.Setup].
func (n *Node) Hook(h Hooks) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.serving != nil {
		panic("node: Hook called outside Config.Setup")
	}
	n.hooks = append(n.hooks, h)
}

// withNameHooks returns a value for dns.Config.OnName that calls own, and then the hooks that Setup is going to add.
func (n *Node) withNameHooks(own func(name string)) func(name string) {
	if own == nil { // DNS is disabled
		return nil
	}
	return func(name string) {
		own(name)
		for _, h := range n.hooks {
			if h.NameChanged != nil {
				h.NameChanged(name)
			}
		}
	}
}

// attachHooks combines the hooks that Setup is going to add.
func (n *Node) attachHooks() attach.Hooks {
	return attach.Hooks{
		Admit: func(ctx context.Context, att workload.Record) (err error) {
			for _, h := range n.hooks {
				if h.Admit != nil && err == nil {
					err = h.Admit(ctx, n.describe(att, true))
				}
			}
			return err
		},
		Gone: func(att workload.Record) {
			for _, h := range n.hooks {
				if h.Gone != nil && !att.IsHost() {
					h.Gone(att.ID)
				}
			}
		},
		Check: func(ctx context.Context, att workload.Record) (err error) {
			for _, h := range n.hooks {
				if h.Check != nil {
					err = errors.Join(err, h.Check(ctx, n.describe(att, true)))
				}
			}
			return err
		},
		Linger: func(att workload.Record, unplugged time.Time) (longest time.Duration) {
			for _, h := range n.hooks {
				if h.Linger != nil {
					longest = max(longest, h.Linger(n.describe(att, false), unplugged))
				}
			}
			return longest
		},
	}
}

func (n *Node) observeClaim(c vswitch.Claim) {
	for _, h := range n.hooks {
		if h.Claim != nil {
			h.Claim(c)
		}
	}
	n.conflicts.Observe(c)
	if c.MAC == c.PreviousMAC && n.attachments.Directory.WithAddress(c.Addr).Live() {
		return // the address has moved with its owner, whose connections continue
	}
	n.host.ObserveClaim(c)
}

// needsNetfilter returns why the shortcut must not be used, or nil.
func (n *Node) needsNetfilter() (reason error) {
	for _, h := range n.hooks {
		if h.NeedsNetfilter != "" {
			reason = errors.New(h.NeedsNetfilter)
		}
	}
	return reason
}

// Save stores v as JSON in the node's state file, for the caller's own use. The record is on disk when Save
// returns. Save refuses the keys of the node's own records; keys that contain a slash are always available.
func (n *Node) Save(key string, v any) error {
	if store.IsReserved(key) {
		return fmt.Errorf("save %q: the key is reserved for the node", key)
	}
	if err := n.checkOpen(); err != nil {
		return err
	}
	return n.store.Set(key, v)
}

// Load decodes a record that [Node.Save] has stored into v, and reports whether the record exists.
func (n *Node) Load(key string, v any) (found bool, err error) {
	if store.IsReserved(key) {
		return false, fmt.Errorf("load %q: the key is reserved for the node", key)
	}
	return n.store.Lookup(key, v)
}

// weaveNet implements nodeext.WeaveNet.
type weaveNet struct{ n *Node }

func (w weaveNet) Expose(addr netip.Prefix, masquerade bool) error {
	defer w.n.dns.Rebind()
	return w.n.hostAddrs.Add(addr, masquerade)
}
func (w weaveNet) Unrestrict() error                { return w.n.Unrestrict(context.Background(), Route{}) }
func (w weaveNet) AddWorkload(addr netip.Addr)      { w.n.host.AddWorkload(addr) }
func (w weaveNet) Hide(addr netip.Prefix) error     { return w.n.hostAddrs.Remove(addr) }
func (w weaveNet) ReserveInUse(ctx context.Context) { w.n.attachments.Extras.Reserve(ctx) }

func (w weaveNet) AddName(name, owner string, addr netip.Addr) error {
	return w.n.dns.Add(name, owner, addr)
}

func (w weaveNet) Vacate(ctx context.Context, addr netip.Addr) error {
	return w.n.attachments.Vacate(ctx, addr)
}

func (w weaveNet) Claim(ctx context.Context, owner string, addr netip.Prefix) error {
	return w.n.attachments.Claim(ctx, owner, addr)
}
