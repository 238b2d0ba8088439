package node

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
)

const (
	// leftoverInterval is how often the node looks for the network of a leftover interface.
	leftoverInterval = 2 * time.Second
	// leftoverPatience is how long the node waits for peers to tell it about that network.
	leftoverPatience = time.Minute
)

// settleLeftovers takes care of the host's interfaces in named networks whose records are lost. Workloads may
// be using them as gateways and resolvers, so their addresses have been reserved at startup, without an owner.
func (n *Node) settleLeftovers(ctx context.Context) error {
	list, began := slices.Clone(n.leftovers), time.Now()
	for len(list) > 0 && n.engines.Networks != nil && backoff.Sleep(ctx, leftoverInterval) == nil {
		list = slices.DeleteFunc(list, func(l hostaddr.Leftover) bool {
			done, err := n.settleLeftover(ctx, l, time.Since(began) >= leftoverPatience)
			if err != nil && ctx.Err() == nil {
				n.log.Warn("host interface from a previous run not taken over", "port", l.Port, "err", err)
			}
			return done
		})
	}
	return nil
}

// settleLeftover makes an interface a regular membership of the host if its network is known. If the network
// is unknown and giveUp is set, it removes the interface once no workload is left in the subnet.
func (n *Node) settleLeftover(ctx context.Context, l hostaddr.Leftover, giveUp bool) (done bool, err error) {
	joined, _ := n.engines.Networks.Containing(l.Subnet.Addr())
	known := joined.Subnet == l.Subnet
	inSubnet := func(att workload.Record) bool {
		return slices.ContainsFunc(att.Addresses, func(p netip.Prefix) bool { return p.Masked() == l.Subnet })
	}
	if !known && (!giveUp || slices.ContainsFunc(n.attachments.List(), inSubnet)) {
		return false, nil
	}
	keep := known
	for _, addr := range l.Addresses {
		if err = n.pools.Free(ctx, addr.Addr().String(), addr.Addr()); err == nil && known {
			err = n.pools.Claim(ctx, overlayip.HostNetworkPrefix+joined.ID, addr)
		}
		if errors.Is(err, ipam.ErrConflict) {
			keep = false // the host gets a new interface with another address
		} else if err != nil {
			return true, err
		}
	}
	if !keep {
		if err := n.machine.RemovePair(l.Port); err != nil {
			return true, err
		}
		n.log.Info("host interface from a previous run removed", "port", l.Port, "addresses", l.Addresses)
	}
	if !known {
		return true, nil
	}
	_, err = n.attachments.Join(ctx, joined.ID)
	return true, err
}
