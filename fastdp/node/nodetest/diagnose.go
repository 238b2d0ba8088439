package nodetest

import (
	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// Diagnose returns the problems with peers and addresses that a node derives from the status of its mesh
// and its allocator. addresses may be nil. Use it to test how your program shows a state that is hard to
// bring about with real nodes.
func Diagnose(m mesh.Status, addresses *ipam.Status) []problem.Problem {
	s := diagnose.Snapshot{Mesh: m, IPAM: addresses}
	return s.Problems()
}
