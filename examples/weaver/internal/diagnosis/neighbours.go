package diagnosis

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// Neighbour holds the version, clock offset and MTU of a directly connected host.
type Neighbour struct {
	Host    string        `json:"host"`
	Version string        `json:"version,omitempty"`
	Ahead   time.Duration `json:"ahead,omitempty"`  // how far its clock is ahead of ours, in nanoseconds
	Silent  string        `json:"silent,omitempty"` // the reason why it did not respond
	MTU     int           `json:"mtu,omitempty"`    // of its containers; 0 if its version does not report it
}

// about is the answer to methodAbout.
type about struct {
	Version string    `json:"version"`
	Now     time.Time `json:"now"`
	MTU     int       `json:"mtu,omitempty"`
}

const (
	methodAbout = "diagnosis/about"
	// neighbourTime is enough for a neighbour, which is one hop away.
	neighbourTime = 2 * time.Second
)

// Neighbours queries all directly connected hosts concurrently.
func (s *Service) Neighbours(ctx context.Context) []Neighbour {
	ctx, cancel := context.WithTimeoutCause(ctx, neighbourTime, rpc.ErrNoAnswer)
	defer cancel()
	connections := s.cfg.Report(api.Query{Connections: true}).Router.Connections
	list := make([]Neighbour, len(connections))
	var wg sync.WaitGroup
	for i, c := range connections {
		list[i].Host = cmp.Or(c.Nickname, c.Name.String())
		wg.Go(func() {
			var a about
			asked := time.Now()
			if err := s.rpc.Call(ctx, c.Name, methodAbout, struct{}{}, &a); err != nil {
				list[i].Silent = daemonrpc.Silence(err)
				return
			}
			list[i].Version, list[i].MTU = a.Version, a.MTU
			// The neighbour read its clock at any time during the call, which a stall can make long.
			margin := time.Since(asked) / 2
			if ahead := a.Now.Sub(asked.Add(margin)); ahead.Abs() > margin {
				list[i].Ahead = ahead
			}
		})
	}
	wg.Wait()
	return list
}

// outage implements daemonrpc.Service.Outage.
func (s *Service) outage(name peer.Name) string {
	for _, c := range s.cfg.Report(api.Query{Connections: true}).Router.Connections {
		if c.Name == name && c.State == "relayed" {
			return "the direct path is down, and frames are " + status.Detour(c)
		}
	}
	if !s.cfg.Switch.Forwarder().Reachable(name) {
		return "its daemon is unreachable"
	}
	return ""
}
