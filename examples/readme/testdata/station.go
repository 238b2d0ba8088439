package main

import (
	"bufio"
	"fmt"
	"net/http"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/sleeve/station"
)

func main() {
	// readme_test.go inserts the example from the documentation here.
	client := n.HTTPClient()
	for range time.Tick(10 * time.Millisecond) { // until the other program has joined
		if answer, err := client.Get("http://" + otherHost); err == nil {
			line, err := bufio.NewReader(answer.Body).ReadString('\n')
			check(err)
			fmt.Print(line)
			break
		}
	}
	done()
}
