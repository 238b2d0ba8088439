package stationtest_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

// Two stations that cannot reach each other talk through a third, which cannot read their frames. The
// status of the switch shows which path the frames take.
func ExampleNetwork_Cut() {
	ctx := context.Background()
	network := stationtest.NewNetwork(time.Millisecond)
	network.Cut("home", "office")
	join := func(host string, peers ...string) *station.Node {
		n, err := network.Join(ctx, host, station.Config{Peers: peers, Password: "a long random password"})
		if err != nil {
			log.Fatal(err)
		}
		return n
	}
	hub := join("hub")
	defer hub.Close()
	office := join("office", "hub")
	defer office.Close()
	home := join("home", "hub")
	defer home.Close()

	l, err := office.Listen("tcp", ":80")
	if err != nil {
		log.Fatal(err)
	}
	defer l.Close()
	conn, err := home.DialContext(ctx, "tcp", office.Addr().String()+":80")
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	for ; ; time.Sleep(10 * time.Millisecond) {
		if s := home.Status().Switch.Sessions; len(s) > 0 && s[0].EndToEnd {
			fmt.Printf("direct: %t, encrypted from end to end: %t\n", s[0].Direct, s[0].EndToEnd)
			return
		}
	}
	// Output: direct: false, encrypted from end to end: true
}
