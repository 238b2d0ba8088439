package trace

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Config configures an [Agent]. All fields except Policies, Log, Resolve, AwaitCaptures, Decide and GuardedPeerPort
// are required.
type Config struct {
	Bus      gossip.Bus
	RPC      *daemonrpc.Service
	Report   func(api.Query) api.Report
	Switch   *vswitch.Switch
	Policies *enforce.Enforcer // nil if none are enforced
	Log      *slog.Logger
	// Resolve returns the addresses of a name in the cluster's DNS, given with or without the
	// domain. If it is nil, only the names that containers were attached with are known.
	Resolve func(name string) []netip.Addr
	// AwaitCaptures, if not nil, is called when a trace has opened its packet sockets. It returns
	// when no frames bypass them.
	AwaitCaptures func(context.Context)
	// Decide returns what the access rules of this host's containers do with a connection, as node.Node.Decide does.
	Decide func(allow.Connection) allow.Decision
	// GuardedPeerPort returns the field of hostnet.FirewallStatus with that name.
	GuardedPeerPort func() uint16
}

// Methods of package rpc.
const (
	methodFind  = "trace/find"
	methodWatch = "trace/watch"
	methodProbe = "trace/probe"
	methodSeen  = "trace/seen"
)

const (
	maxWatches = 8
	maxWait    = 5 * time.Minute
)

// Agent runs the traces that are requested on this host, and takes part in traces that other hosts
// run.
type Agent struct {
	Config
	mu       sync.Mutex // guards watches
	watches  map[uint64]*watch
	observed atomic.Pointer[[]*watch] // copy for the switch
	stop     func()                   // of observing the switch; nil without watches
}

// NewAgent returns an agent and adds its methods to the RPC service.
func NewAgent(c Config) *Agent {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	a := &Agent{Config: c, watches: map[uint64]*watch{}}
	rpc.Handle(c.RPC.Service, methodFind, func(_ context.Context, _ peer.Name, text string) (any, error) {
		return a.find(text, peerQuery(text), match.ForPeer), nil
	})
	rpc.Handle(c.RPC.Service, methodWatch, func(ctx context.Context, _ peer.Name, r watchRequest) (any, error) {
		reply, err := a.watch(r)
		if err == nil && c.AwaitCaptures != nil {
			c.AwaitCaptures(ctx)
			reply.Sent = time.Now()
		}
		return reply, err
	})
	rpc.Handle(c.RPC.Service, methodProbe, func(ctx context.Context, _ peer.Name, r watchRequest) (any, error) { return a.probe(ctx, r) })
	rpc.Handle(c.RPC.Service, methodSeen, func(_ context.Context, _ peer.Name, r seenRequest) (any, error) { return a.seen(r) })
	return a
}

// attachment returns the attachment with an address, or for an address of the host itself one with the bridge as its port.
func (a *Agent) attachment(r api.Report, addr netip.Addr) (att api.Attachment, found bool) {
	for _, att := range a.Report(api.Query{Containers: []string{addr.String()}}).Attachments {
		if overlayip.Has(att.Addresses, addr) {
			return att, true
		}
	}
	if overlayip.Has(r.Bridge.Addresses, addr) {
		return api.Attachment{ID: r.Router.Nickname, Port: r.Bridge.Name, Addresses: r.Bridge.Addresses}, true
	}
	return att, false
}

// interfaceOf returns the name of an attachment's interface within its namespace.
func interfaceOf(att api.Attachment) string {
	if att.NetNS == "" && !isHost(att) {
		return att.Port
	}
	return att.Interface
}

// within calls f in the network namespace of an attachment.
func within(att api.Attachment, f func() error) error {
	if att.NetNS == "" { // the host itself
		return f()
	}
	return namespace.Do(att.NetNS, f)
}

// source returns the attachment from which a probe is sent. It refuses destinations outside of its subnets and routes: other
// peers must not connect to other networks through this host.
func (a *Agent) source(r watchRequest) (api.Attachment, error) {
	report := a.Report(api.Query{Bridge: true, Allocators: true, Routes: true})
	att, found := a.attachment(report, r.From.Addr)
	if !found {
		return att, fmt.Errorf("%s is not attached to this host", r.From)
	}
	if att.TAP {
		return att, fmt.Errorf("%s is a virtual machine, from which the daemon cannot send a probe; trace in the other direction", r.From)
	}
	if !slices.ContainsFunc(att.Addresses, func(p netip.Prefix) bool { return p.Masked().Contains(r.To.Addr) }) {
		if route, found := routeTo(report, att.Network, r.To.Addr); found {
			return att, checkUsesRoute(att, r.From.Name, route, r.To.Addr)
		}
		via := a.foreignGateway(report, att, r.To.Addr)
		switch d := a.decide(r); {
		case d.Denied:
			return att, fmt.Errorf("%s is outside the overlay, and the connection is denied: %s", r.To.Addr, d.Reason)
		case a.peerPortFault(r) != "" && isWorkload(report, att):
			return att, fmt.Errorf("%s is outside the overlay, and the connection is denied: %s", r.To.Addr, a.peerPortFault(r))
		case via.IsValid():
			return att, fmt.Errorf("%s is outside the overlay, where no probe is sent; %s sends via %s, and if that is another host, "+
				"it refuses the connection until you run 'weaver route add' or 'weaver route unrestrict' there", r.To.Addr, r.From.Name, via)
		case att.AllowTo != "":
			return att, fmt.Errorf("%s is outside the overlay, where no probe is sent; the connection is allowed: %s", r.To.Addr, d.Reason)
		}
		return att, fmt.Errorf("%s is outside the overlay subnets of %s %v, and its network has no route there; see 'weaver route list'", r.To.Addr, r.From.Name, att.Addresses)
	}
	return att, nil
}

// isHost reports whether an attachment is the host's own membership in a named network.
func isHost(att api.Attachment) bool { return strings.HasPrefix(att.ID, overlayip.HostNetworkPrefix) }
