package stationtest_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

// One station serves HTTP, and another station calls it by name. No socket is opened.
func Example() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx, network := context.Background(), stationtest.NewNetwork(time.Millisecond)
	server, err := network.Join(ctx, "server", station.Config{})
	check(err)
	defer server.Close()
	l, err := server.Listen("tcp", ":80")
	check(err)
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "hello from", server.Hostname())
	}))

	client, err := network.Join(ctx, "client", station.Config{Peers: []string{"server"}})
	check(err)
	defer client.Close()
	response, err := client.HTTPClient().Get("http://server/")
	check(err)
	defer response.Body.Close()
	_, err = io.Copy(os.Stdout, response.Body)
	check(err)
	// Output: hello from server.weave.local
}
