package main

import (
	"fmt"

	"github.com/overweave/overweave/fastdp/node"
)

func main() {
	// readme_test.go inserts the example from the documentation here.
}
