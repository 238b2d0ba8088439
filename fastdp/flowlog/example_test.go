package flowlog_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/fastdp/flowlog"
)

// This example prints each connection of the containers when it ends. It needs root.
func ExampleRecorder() {
	containers := netip.MustParsePrefix("10.32.0.0/12")
	recorder, err := flowlog.New(flowlog.Config{
		Bridge: "weave",
		Select: func(r *flowlog.Record) bool {
			return containers.Contains(r.Source.Addr) || containers.Contains(r.Destination.Addr)
		},
		Report: func(u flowlog.Update) {
			if !u.Open {
				fmt.Println(u.Source.Addr, "sent", u.Sent.Bytes, "bytes to", u.Destination.Addr, "port", u.Destination.Port)
			}
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := recorder.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
