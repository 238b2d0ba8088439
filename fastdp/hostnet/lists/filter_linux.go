package lists

import (
	"context"

	"github.com/google/nftables"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Filter enforces rules in a table of its own. It trusts source addresses, so use it with a [Guard].
// Only Watch and Disconnect may be called concurrently with other methods.
type Filter struct {
	layout   *nftacl.Layout
	netns    int
	table    *nft.Table
	checker  checker
	unlogged nftacl.Unlogged
}

// NewFilter returns a Filter. It does not touch the kernel.
func NewFilter(c Config) *Filter {
	c = c.withDefaults()
	layout := gate.PolicyLayout(c.LogGroup, conntrack.NewEnded(c.NetNS, conntrack.PolicyMark, c.Table))
	return &Filter{layout: layout, netns: c.NetNS, table: nft.NewTable(nftables.TableFamilyINet, c.Table, c.NetNS)}
}

// Apply applies an update in one transaction. The first update must be a reset. After an error the
// rules are as before, and the next update must be a reset too. The error wraps
// [errors.ErrUnsupported] if the update has a part that only a node's access rules use.
func (f *Filter) Apply(u acl.Update) error {
	if u.Empty() {
		return nil
	}
	if err := f.checker.admit(u); err != nil {
		return err
	}

	commit := f.table.Update
	if u.Reset {
		commit = f.table.Replace
	}
	err := commit(func(b *nft.Batch) { nftacl.Builder{Batch: b, Layout: f.layout}.Apply(u) })
	if err == nil && u.Reset {
		f.unlogged.Replaced()
	}
	return prereq.Explain(err, prereq.Policies)
}

// Installed reports whether the kernel has the filter's table, which may be from an earlier process.
func (f *Filter) Installed() bool {
	chains, _ := f.table.Chains() // a kernel without nftables has no table
	return len(chains) > 0
}

// Remove removes all rules, so that all connections are allowed. It succeeds if there are no rules.
func (f *Filter) Remove() error {
	_, err := f.table.Remove()
	return err
}

// Check returns an error if another program has changed the chains, rules or set elements. After an
// error, the next update must be a reset. While Watch runs, Check is cheap unless there was a change.
func (f *Filter) Check() error {
	err := f.table.Check()
	if err == nil {
		f.unlogged.Read(f.table.Rules)
	}
	return err
}

// Watch calls changed whenever another program may have changed the rules, so that the caller can
// call Check at once. It returns nil when ctx is canceled.
func (f *Filter) Watch(ctx context.Context, changed func()) error { return f.table.Watch(ctx, changed) }

// Disconnect ends the connections for which denied returns true, and returns their number. It skips the
// host's own connections. An ended connection carries no packets in either direction, until the rules
// allow a packet from its client.
//
// The table lists the ended connections, so they stay ended when the rules are replaced or the process exits.
func (f *Filter) Disconnect(denied func(allow.Connection) bool) (int, error) {
	own, err := conntrack.HostAddrs(f.netns)
	if err != nil {
		return 0, err
	}
	changes, err := conntrack.Review(f.netns, conntrack.Request{Ended: f.layout.Ended, Judge: func(e *conntrack.Entry) conntrack.Action {
		if c := nftacl.ConnectionOf(e); !own[c.Source] && !e.Ended && denied(c) {
			return conntrack.End
		}
		return conntrack.Keep
	}})
	return changes.Ended, err
}

// Unlogged returns the number of packets that were denied but not logged, because they exceeded the
// log's rate limit. [Filter.Check] updates the number.
func (f *Filter) Unlogged() uint64 { return f.unlogged.Total }
