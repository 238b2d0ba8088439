package nodeext

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/mesh/peer"
)

// Options are the value of node.Config.Ext. Every field is optional.
type Options struct {
	// Prefix, if not empty, replaces Config.Dir. It may end in the first part of a file name.
	Prefix Prefix
	// NoFiles makes the node store nothing, so that it forgets its addresses and workloads when it stops.
	// It overrides Prefix and Config.Dir.
	NoFiles bool
	// Identity distinguishes the peer name of a host whose hardware IDs are not unique. With Prefix or
	// NoFiles, a new node derives its name from those IDs and Identity. With Config.Dir, Identity defaults to a
	// random value.
	Identity string
	// Resume dials the peers of the previous run, even if Config.Peers has changed.
	Resume bool
	// A new LaunchID discards the changes that Node.Connect and Node.Forget made in previous runs.
	LaunchID string
	// Supervised keeps the node running although all peers refuse its password. A service manager would
	// only restart it, and nobody could ask it for the cause in between.
	Supervised bool
	// Lab keeps a missing password out of the list of problems.
	Lab bool
	// Terms are the phrases with which errors and the status refer to settings.
	Terms Terms

	// Prepare is called when the state file is open, before the peer name is chosen or the host is changed.
	// It may return allocator state for a new peer to start from.
	Prepare func(State) (*Import, error)
	// Migrate makes node.Reset leave the devices in place, for another program or release to take over. It is
	// called with the state file instead.
	Migrate func(State) error
	// Inspect is like Migrate for a caller that only reads the state file. The peer port may be in use then, as it
	// is while a service manager keeps the node's sockets.
	Inspect func(State) error
	// DryRun makes node.Join only check that it could start, and return no node. Join calls Prepare, but opens
	// none of its ports and changes nothing. If all checks pass, it calls DryRun with the hostnet.Mode that it would use.
	DryRun func(mode string)
	// Built is called just before Config.Setup.
	Built func(Node)
}

// RenamedError is the failure of a node that has given up its name because a running peer has that name too.
// A node without files needs the new name in its configuration.
type RenamedError struct {
	Name  peer.Name
	Cause error
}

func (e *RenamedError) Error() string {
	return fmt.Sprintf("another peer has the name of this peer, which is now called %s; start the daemon again", e.Name)
}

func (e *RenamedError) Unwrap() error { return e.Cause }

// Node has the methods and findings of a node that node.Node does not offer. [Options.Built] receives it.
type Node struct {
	WeaveNet   WeaveNet
	Endpoints  Endpoints
	Containers Containers
	// JoinNetwork is like node.Node.ExposeNetwork, but makes the host only a resolver and gateway.
	JoinNetwork func(ctx context.Context, network string) ([]netip.Prefix, error)
	// Adopted lists the containers that were found on the bridge without a record.
	Adopted []Adopted
	// Foreign lists the addresses of containers that other programs have connected to the bridge.
	Foreign []netip.Prefix
	// Handover is the content of node.Config.Handover, or nil. The program may keep its own sockets there.
	// The node drops the entries that are still unclaimed 30 seconds after its start.
	Handover *handover.Store
}

// Adopted is a container that was found on the bridge without a record.
type Adopted struct {
	ID, Port  string
	RuntimeID string // the container's ID in its runtime, or "" if that is unknown
}

// WeaveNet serves Weave Net's HTTP API, whose clients manage addresses and names without attaching anything.
type WeaveNet interface {
	// Expose gives the host an address on the overlay, and Hide removes such an address.
	Expose(addr netip.Prefix, masquerade bool) error
	Hide(addr netip.Prefix) error
	// Unrestrict lets the host route for any machine, like a host that Weave Net has exposed.
	Unrestrict() error
	// AddWorkload makes a restricted host forward for a newly allocated address at once, and not only at its next poll.
	AddWorkload(addr netip.Addr)
	// AddName registers a DNS record, and stores it.
	AddName(name, owner string, addr netip.Addr) error
	// Vacate frees an address whose container has exited, without waiting for the grace period.
	Vacate(ctx context.Context, addr netip.Addr) error
	// Claim allocates a specific address. It takes the address from a container that has exited, on any host.
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
	// ReserveInUse reserves the addresses that containers have added by themselves. Call it before allocating.
	ReserveInUse(ctx context.Context)
}
