package flows

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	maxCalls = 32 // at a time
	// maxTotal limits the records or edges of all hosts in one round of requests, to about 100 MB.
	maxTotal = 100_000
	// followInterval is the shortest pause between two requests to a host. In a large cluster the
	// pause is longer, so that at most followRate hosts are asked per second.
	followInterval = time.Second
	followRate     = 25
	// holdTime is how long Follow waits for the second host's record of a connection.
	holdTime = 1500 * time.Millisecond
)

// Host is a member of the mesh.
type Host struct {
	Peer      peer.Name
	Name      string
	Recording bool // flow records are on
}

// Cluster answers questions about all hosts. It is safe for concurrent use.
type Cluster struct {
	// Hosts returns the members of the mesh, including this host.
	Hosts func() []Host
	// Call sends a request to a host.
	Call func(context.Context, peer.Name, Request) (Response, error)
}

type hostResponse struct {
	Response
	peer    peer.Name
	name    string
	arrived time.Time
}

// ask sends a request to all hosts that record flows. Cursors may be nil.
func (c Cluster) ask(ctx context.Context, r Request, cursors map[peer.Name]Cursor) (responses []hostResponse, warnings []string) {
	hosts := c.Hosts()
	all, errs := make([]hostResponse, len(hosts)), make([]error, len(hosts))
	var calls errgroup.Group
	calls.SetLimit(maxCalls)
	for i, h := range hosts {
		if h.Recording {
			calls.Go(func() error {
				request, limit := Request{r.Kind, r.Filter, cursors[h.Peer]}, r.Filter.limit(DefaultLimit)
				if request.After != (Cursor{}) {
					limit = MaxLimit
				}
				request.Filter.Limit = min(limit, max(maxTotal/len(hosts), DefaultLimit))
				response, err := c.Call(ctx, h.Peer, request)
				all[i], errs[i] = hostResponse{response, h.Peer, h.Name, time.Now()}, err
				return nil
			})
		}
	}
	_ = calls.Wait() // the errors are in errs
	var off []string
	for i, h := range hosts {
		switch recorder := all[i].Recorder; {
		case !h.Recording:
			off = append(off, h.Name)
			continue
		case errs[i] != nil:
			warnings = append(warnings, fmt.Sprintf("the records of host %s are missing: %v", h.Name, errs[i]))
			continue
		case recorder.Fault != "":
			warnings = append(warnings, fmt.Sprintf("host %s does not record connections: %s", h.Name, recorder.Fault))
		case recorder.Dropped > 0:
			warnings = append(warnings, fmt.Sprintf("host %s has dropped %d flow events since its daemon started", h.Name, recorder.Dropped))
		}
		responses = append(responses, all[i])
	}
	if len(off) > 5 {
		off = append(off[:5], fmt.Sprintf("and %d more", len(off)-5))
	}
	if len(off) > 0 {
		warnings = append(warnings, "flow records are off on these hosts: "+strings.Join(off, ", "))
	}
	return responses, warnings
}

// Records returns the newest connections that match the filter.
func (c Cluster) Records(ctx context.Context, f Filter) Result {
	return c.list(ctx, f, &merger{}, map[peer.Name]Cursor{})
}

func (c Cluster) list(ctx context.Context, f Filter, m *merger, cursors map[peer.Name]Cursor) Result {
	responses, warnings := c.ask(ctx, Request{Kind: kindRecords, Filter: f}, nil)
	for _, r := range responses {
		m.add(r.peer, &r.Response, r.arrived)
		cursors[r.peer] = r.Cursor
	}
	records := m.flush(time.Now())
	return Result{Records: records[max(len(records)-f.limit(DefaultLimit), 0):], Warnings: warnings}
}

// Follow calls send with the result of Records, and then with each connection when it starts and when
// it ends, until ctx is canceled or send fails. A short connection appears only once.
func (c Cluster) Follow(ctx context.Context, f Filter, send func(Result) error) error {
	m, cursors := &merger{}, map[peer.Name]Cursor{}
	result := c.list(ctx, f, m, cursors)
	for sent := result.Warnings; ; {
		if err := send(result); err != nil {
			return err
		}
		if err := backoff.Sleep(ctx, max(followInterval, time.Duration(len(cursors))*time.Second/followRate)); err != nil {
			return err
		}
		began := time.Now()
		responses, warnings := c.ask(ctx, Request{Kind: kindRecords, Filter: f}, cursors)
		result = Result{Warnings: slices.DeleteFunc(slices.Clone(warnings), func(w string) bool { return slices.Contains(sent, w) })}
		for _, r := range responses {
			m.add(r.peer, &r.Response, r.arrived)
			if cursors[r.peer] = r.Cursor; r.Omitted > 0 {
				result.Warnings = append(result.Warnings, fmt.Sprintf("skipped up to %d records of host %s, which has too many connections to follow", r.Omitted, r.name))
			}
		}
		result.Records, sent = m.flush(began.Add(-holdTime)), warnings
	}
}

// Edges returns the edges that match the filter. Without Filter.Limit, each host contributes up to
// MaxLimit edges.
func (c Cluster) Edges(ctx context.Context, f Filter) Result {
	limited := f.Limit > 0
	f.Limit = f.limit(MaxLimit)
	responses, warnings := c.ask(ctx, Request{Kind: kindEdges, Filter: f}, nil)
	for _, r := range responses {
		if r.Omitted > 0 {
			warnings = append(warnings, fmt.Sprintf("host %s omitted up to %d of its least recently used edges", r.name, r.Omitted))
		}
	}
	edges := slices.DeleteFunc(mergeEdges(responses), func(e Edge) bool { return f.Denied && e.Denied == 0 })
	if limited && len(edges) > f.Limit {
		warnings = append(warnings, fmt.Sprintf("the %d least recently used edges are omitted", len(edges)-f.Limit))
		edges = edges[:f.Limit]
	}
	return Result{Edges: edges, Warnings: warnings}
}

// Rules returns the sums of all hosts' counters. The existing rules are listed even if they were never
// used. Of the filter, only Namespace applies.
func (c Cluster) Rules(ctx context.Context, f Filter, existing []api.RuleStats) Result {
	responses, warnings := c.ask(ctx, Request{Kind: kindRules}, nil)
	list, exists := slices.Clone(existing), map[ruleKey]bool{}
	for _, r := range existing {
		exists[keyOf(r)] = true
	}
	for _, r := range responses {
		list = append(list, r.Rules...)
	}
	list = slices.DeleteFunc(list, func(r api.RuleStats) bool {
		namespace, _, _ := strings.Cut(r.Policy, "/")
		deleted := len(existing) > 0 && !exists[keyOf(r)]
		return r.Policy != otherPolicy && (deleted || f.Namespace != "" && !strings.EqualFold(namespace, f.Namespace))
	})
	return Result{Rules: sumRules(list), Warnings: warnings}
}
