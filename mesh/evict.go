package mesh

import "maps"

// maxRefused limits core.refused, because a revoked key can return under any number of names.
const maxRefused = 256

// publishEvicted tells the data plane which peers the operator has revoked or forgotten, so that their
// tunnels end together with their connections, and they count as Gone. It runs on the loop.
func (c *core) publishEvicted() {
	evicted := c.planner.Forgotten()
	for name := range c.keys.policy.Load().RevokedNames {
		evicted[name] = c.planner.LastAddr(name)
	}
	maps.Copy(evicted, c.refused)

	if c.sw() == nil {
		c.presence.setEvicted(evicted)
		return
	}
	c.sw().Forwarder().SetEvicted(evicted)
}

// evictRevoked records the address of a connection that has ended because its peer is revoked. After a
// restart, that address is the only way to identify the tunnel that the previous run left in the kernel.
// It runs on the loop.
func (c *core) evictRevoked(n *neighbour) {
	if len(c.refused) >= maxRefused {
		clear(c.refused)
	}
	c.refused[n.name()] = n.Remote.Addr()
	c.publishEvicted()
}

// readmit restores the grace period for a new neighbour, which may have inherited the address of an
// evicted peer. It runs on the loop.
func (c *core) readmit(n *neighbour) {
	for name, addr := range c.refused {
		if name == n.name() || addr == n.Remote.Addr() {
			delete(c.refused, name)
		}
	}
	c.publishEvicted()
}
