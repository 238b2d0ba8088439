package main

import (
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func main() {
	server := peer.MustParse("02::" + otherHost[len("host"):])
	// readme_test.go inserts the example from the documentation here.
	check(err)
	_, err = io.Copy(os.Stdout, response.Body)
	check(err)
	done()
}
