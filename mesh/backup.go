package mesh

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
)

// When an uplink fails beyond its first hop, the routing table still prefers it. A host with source-based
// rules then dials from the addresses of its backup uplinks, and moves its connections back later. See
// "Several uplinks" in docs/design/failover.md.

// returnInterval is the pause between attempts to move a connection off a backup uplink. The attempts cost
// nothing on that uplink, and the pause limits the handshakes that a flapping line can cause.
const returnInterval = 30 * time.Second

// backupSources returns the source addresses of the backup uplinks that a connection to an address may use.
func (c *connector) backupSources(to netip.Addr) []netip.Addr {
	listen := c.cfg.Listen.Addr()
	if c.cfg.BackupSources == nil || (listen.IsValid() && !listen.IsUnspecified()) {
		return nil
	}

	// A backup uplink may lead to the Internet, so nothing may cross it unencrypted.
	policy := c.keys.policy.Load()
	if len(policy.Passwords) == 0 || policy.Min == auth.None || c.cfg.trusts(to) {
		return nil
	}

	return c.cfg.BackupSources(to)
}

// dialUplinks opens a TCP connection to a target, and reports whether it uses a backup uplink.
func (c *connector) dialUplinks(ctx context.Context, dialer *dial.Dialer, target dial.Target) (nc net.Conn, backup bool, err error) {
	// Most published addresses are silent in a healthy mesh, because they belong to other LANs.
	if c.cfg.BackupSources == nil || target.Publisher != 0 {
		nc, err = dialer.Dial(ctx, target)
		return nc, false, err
	}

	return dialer.DialWithBackups(ctx, target, c.backupSources)
}

// arrivedOnBackup reports whether a peer has dialled the address of a backup uplink because of an outage.
// Otherwise the operator has chosen that address, and the connection must stay there. It must be called
// before the connection is added.
func (c *connector) arrivedOnBackup(n *neighbour) bool {
	if n.Outbound || n.Session.Remote.Port == 0 {
		return false
	}

	outage := false
	for _, other := range c.view.Load().neighbours {
		moved := n.supersedes(other) && n.Local.Addr() != other.Local.Addr()
		outage = outage || moved || other.backup
	}
	return outage && slices.Contains(c.backupSources(n.Remote.Addr()), n.Local.Addr())
}

// leaveBackup tries to replace a connection on a backup uplink until that connection ends. It then serves
// the replacement, which ctx must therefore outlive.
func (c *connector) leaveBackup(ctx context.Context, n *neighbour) {
	addr := n.Remote
	if !n.Outbound {
		addr = netip.AddrPortFrom(addr.Addr(), n.Session.Remote.Port)
	}
	target := dial.Return(n.name(), addr)
	target.Direct = n.target.Direct

	c.cfg.Log.Info("connection uses a backup uplink", "peer", n.name(), "source", n.Local.Addr())
	for loop.Sleep(n.Context(), returnInterval) {
		// The operator may have made this uplink the preferred uplink.
		if slices.Contains(c.backupSources(addr.Addr()), n.Local.Addr()) {
			c.dial(ctx, target, n.Session.ConnUID)
		}
	}
}
