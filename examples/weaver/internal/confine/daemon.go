package confine

import (
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Daemon is the part of core.Daemon that this package uses.
type Daemon interface {
	Ext() nodeext.Node
	Workload(id string) (node.Workload, bool)
}
