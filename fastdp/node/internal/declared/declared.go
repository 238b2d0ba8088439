// Package declared exports and applies backups. docs/protocol/backup.md specifies its requests.
//
// The package has no state. It reads and writes through the parts of a node that own the networks,
// routes, names and workloads.
package declared

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/nameservice"
	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	exportMethod   = "export"
	summaryMethod  = "summary"
	holdingsMethod = "holdings"
	yieldMethod    = "yield"

	// maxCalls is how many hosts are asked at a time. It bounds the responses in the send queues
	// of relays.
	maxCalls = 16
)

// Config configures a Manager.
type Config struct {
	Range  netip.Prefix // of Pools.V4
	Domain string       // in lower case, without the final dot

	Restrictions *routing.Restrictions
	SetMark      func(routing.Mark) error // stores a mark, and puts it into effect

	Machine     *machine.Machine
	Store       *store.Store
	Router      *mesh.Router
	Pools       overlayip.Pools
	Networks    *network.Registry // nil without IPv4
	Routes      *routing.Manager  // likewise
	HostAddrs   *hostaddr.Set
	DNS         *nameservice.Service
	Attachments *attach.Manager
	Rules       *rules.Manager

	// Ready returns an error while the host is waiting for its own address.
	Ready func() error
	// AwayLeaves returns the leaves that are asleep or offline.
	AwayLeaves func() []peer.Name
	// CheckWorkload returns the JSON key and the error of a field that Attach would refuse.
	CheckWorkload func(backup.Workload) (key string, err error)

	Terms nodeext.Terms
	Log   *slog.Logger
}

// A Manager exports and applies the backups of one node. It is safe for concurrent use.
type Manager struct {
	cfg       Config
	calls     *rpc.Service
	directory *movable.Directory

	applying *semaphore.Weighted // held during Apply
	yielding *semaphore.Weighted // held while an address of the host is replaced
}

// New returns a Manager that answers the requests of other hosts once the attachments run.
func New(c Config) *Manager {
	m := &Manager{
		cfg:       c,
		calls:     c.Attachments.Calls(),
		directory: c.Attachments.Directory,
		applying:  semaphore.NewWeighted(1),
		yielding:  semaphore.NewWeighted(1),
	}

	rpc.Handle(m.calls, exportMethod, m.handleExport)
	rpc.Handle(m.calls, summaryMethod, m.handleSummary)
	rpc.Handle(m.calls, holdingsMethod, m.handleHoldings)
	rpc.Handle(m.calls, yieldMethod, m.handleYield)
	return m
}

// hosts returns the members of the mesh, including this host. Stations declare nothing.
func (m *Manager) hosts() []gossip.Member {
	return slices.DeleteFunc(slices.Clone(m.cfg.Router.Members()), func(member gossip.Member) bool {
		return member.Name.IsStation() && member.Name != m.cfg.Router.Self().Name
	})
}

// askAll calls ask concurrently for each host, and returns the results in the same order.
func askAll[T any](hosts []gossip.Member, ask func(gossip.Member) T) []T {
	results := make([]T, len(hosts))

	var g errgroup.Group
	g.SetLimit(maxCalls)
	for i, host := range hosts {
		g.Go(func() error {
			results[i] = ask(host)
			return nil
		})
	}
	_ = g.Wait() // no function returns an error

	return results
}

// waitSync gives a node that has just started a few seconds to fetch the cluster's state.
func (m *Manager) waitSync(ctx context.Context) error {
	if m.cfg.Networks != nil {
		if err := m.cfg.Networks.WaitSync(ctx); err != nil {
			return err
		}
	}
	return m.directory.WaitSync(ctx)
}
