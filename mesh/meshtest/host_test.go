package meshtest_test

import (
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
)

// This check is in a test because the tests of package mesh import meshtest.
var _ mesh.InMemoryNetwork = (*meshtest.Host)(nil)
