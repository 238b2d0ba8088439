package mesh

import (
	"cmp"
	"fmt"

	"github.com/overweave/overweave/mesh/internal/wire"
)

// maxClusterID is the longest Config.Cluster, in bytes.
const maxClusterID = 255

// checkCluster refuses a peer whose cluster ID differs from Config.Cluster. It must be called before the
// check of names, because the peers of two clusters may have the same name without being in conflict.
func (c *core) checkCluster(n *neighbour) error {
	remote := &n.Session.Remote
	if c.cfg.Cluster == "" || remote.Cluster == "" || remote.Cluster == c.cfg.Cluster {
		return nil
	}

	// An administrator may join two clusters through peers without an ID. The UID has to match as well,
	// because the mesh still lists the previous run of a host that has just moved to another cluster.
	g := c.view.Load().graph
	if e := g.Entry(remote.Name); e != nil && e.UID == remote.UID && g.Reaches(remote.Name) {
		return nil
	}

	// The other end may already count this peer as a member, and would then wait for a verdict.
	_, _ = n.Exchange(wire.GoodbyeMessage(wire.GoodbyeCluster))
	return c.otherClusterError(n)
}

func (c *core) otherClusterError(n *neighbour) error {
	remote := &n.Session.Remote
	return fmt.Errorf("%w: %.64q is in cluster %.64q, and this peer is in %.64q",
		ErrOtherCluster, cmp.Or(remote.Nickname, remote.Name.String()), remote.Cluster, c.cfg.Cluster)
}
