package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
)

// leaveAsEphemeral implements [Settings.Ephemeral]. The requests and the host's maintenance must have stopped, so
// that nothing is attached or repaired meanwhile, and the stop must have been announced.
func (n *Node) leaveAsEphemeral(ctx context.Context) {
	if err := n.releaseAsEphemeral(ctx); err != nil {
		n.log.Warn("ephemeral host stops without leaving the cluster", "reason", err)
		return
	}

	// Unlike Leave, this keeps the records of the host's addresses, so that the next run is exposed as before.
	if err := errors.Join(n.hostAddrs.Withhold(), n.attachments.VacateHost(ctx)); err != nil {
		n.log.Warn("host address not removed", "err", err)
	}

	n.log.Info("ephemeral host leaves the cluster")
	n.leaveMesh()
}

// releaseAsEphemeral hands the address ranges to another host, or returns the reason why this host keeps them.
func (n *Node) releaseAsEphemeral(ctx context.Context) error {
	if err := n.checkDispensable(); err != nil {
		return err
	}
	if n.pools.V4 == nil { // an IPv6 block belongs to the peer name, and is never handed over
		return nil
	}

	released, err := n.pools.V4.TryRelease(ctx)
	if !released && err == nil {
		return errors.New("no other host can take over its addresses")
	}
	return err
}

// checkDispensable returns an error if a user has put something on this host that would end if the host left.
func (n *Node) checkDispensable() error {
	if count := n.countWorkloads(); count > 0 {
		return fmt.Errorf("it has running or kept workloads (%d)", count)
	}
	if n.routes != nil && len(n.routes.Declared()) > 0 {
		return errors.New("it has routes")
	}

	names, err := n.store.Names()
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(names, store.Name.IsManual); i >= 0 {
		return fmt.Errorf("it has the manual DNS name %q", names[i].Name)
	}

	owners := n.pools.Owners()
	if i := slices.IndexFunc(owners, n.isOutsideOwner); i >= 0 {
		return fmt.Errorf("it has allocated an address to %q", owners[i].Owner)
	}
	return nil
}

// isOutsideOwner reports whether a client has allocated addresses for something that the node did not attach, and
// that may be running.
func (n *Node) isOutsideOwner(o ipam.Owned) bool {
	// The host's addresses are restored by its next run. Other hosts take over the addresses of services and gateways.
	if kind := overlayip.ParseOwner(o.Owner).Kind; kind == overlayip.Host || kind == overlayip.External {
		return false
	}

	_, attached := n.attachments.Get(o.Owner)
	return !attached
}
