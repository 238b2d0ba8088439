package main

import (
	"fmt"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func main() {
	// readme_test.go inserts the example from the documentation here.
	done()
}
