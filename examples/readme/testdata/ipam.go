package main

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/state"
)

func main() {
	// readme_test.go inserts the example from the documentation here.
	fmt.Println(addr)
	done()
}
