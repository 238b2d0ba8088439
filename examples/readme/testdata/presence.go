package main

import (
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh"
)

func main() {
	router, err := mesh.New(mesh.Config{Name: name, Listen: listen, Targets: []string{other}, Password: password})
	check(err)
	go router.Run(ctx)
	for len(router.Peers()) < 2 {
		time.Sleep(10 * time.Millisecond)
	}
	// readme_test.go inserts the example from the documentation here.
	done()
}
