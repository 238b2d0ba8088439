package core

import (
	"context"
	"iter"
	"log/slog"
	"net/http"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Daemon offers the core and its node to features, as methods.
//
// A feature does not mention this type. It declares an interface of the methods that it uses, which
// tells a reader what the feature may touch. It also saves the compiler from instantiating the generic
// types of all the node's parts again for that feature.
type Daemon struct {
	*Services
	*node.Node
}

// Daemon returns the features' view of s.
func (s *Services) Daemon() Daemon { return Daemon{s, s.Node} }

// Records stores JSON values in the state file; see [node.Node.Save].
type Records interface {
	Load(key string, v any) (found bool, err error)
	Save(key string, v any) error
}

// Router is the part of [mesh.Router] that features use.
type Router interface {
	keyring.Router
	Status() mesh.Status
	LocalStatus() mesh.Status
	WatchPeers(context.Context) iter.Seq[mesh.PeerEvent]
}

// AttachmentTable is the part of [Attachments] that features use.
type AttachmentTable interface {
	List() []api.Attachment
	Get(id string) (api.Attachment, bool)
	Describe(node.Workload) api.Attachment
	Attach(context.Context, api.AttachRequest) (api.Attachment, error)
	Detach(context.Context, api.DetachRequest) error
}

// Config returns the daemon's configuration, which the caller must not change.
func (d Daemon) Config() *Config { return &d.Services.Config }

// Log returns the daemon's logger.
func (d Daemon) Log() *slog.Logger { return d.Services.Log }

// State returns the state file.
func (d Daemon) State() nodeext.State { return d.Services.State }

// Mode returns the mode in use.
func (d Daemon) Mode() hostnet.Mode { return d.Services.Mode }

// Mux returns the routes of the control socket.
func (d Daemon) Mux() *http.ServeMux { return d.Services.Mux }

// Hooks returns the core's hooks, to which a feature may add while it is initialized.
func (d Daemon) Hooks() *Hooks { return &d.Services.Hooks }

// Files returns the store that keeps sockets open during a restart, or nil without a supervisor.
func (d Daemon) Files() *handover.Store { return d.Services.Ext.Handover }

// Attachments returns the workloads in the terms of package api.
func (d Daemon) Attachments() AttachmentTable { return d.Services.Attachments }

// Owners returns the registry of external address owners.
func (d Daemon) Owners() *OwnerRegistry { return d.Services.Owners }

// Ext returns the node's private parts for Weave Net compatibility and Docker's driver.
func (d Daemon) Ext() nodeext.Node { return d.Services.Ext }

// Router returns the mesh.
func (d Daemon) Router() Router { return d.Services.Router }

// Switch returns the switch.
func (d Daemon) Switch() *vswitch.Switch { return d.Services.Switch }

// Host returns the host's network, or nil on a simulated host.
func (d Daemon) Host() *hostnet.Host { return d.Services.Host }

// Shortcut returns the eBPF shortcut, or nil if it is not used.
func (d Daemon) Shortcut() *shortcut.Shortcut { return d.Services.Shortcut }

// IPAM returns the IPv4 allocator, or nil without IPv4.
func (d Daemon) IPAM() *ipam.Allocator { return d.Services.IPAM }

// IPAM6 returns the IPv6 allocator, or nil without IPv6.
func (d Daemon) IPAM6() *ipam.BlockAllocator { return d.Services.IPAM6 }

// Networks returns the registry of named networks, or nil without IPv4.
func (d Daemon) Networks() *network.Registry { return d.Services.Networks }

// Names returns the DNS records, or nil if DNS is disabled.
func (d Daemon) Names() *dns.Table { return d.Services.Names }
