package ipfix_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/netip"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/flowlog/ipfix"
)

func ExampleExporter() {
	exporter, err := ipfix.New(ipfix.Config{Writer: io.Discard}) // usually a UDP connection
	if err != nil {
		log.Fatal(err)
	}
	// Updates usually come from a flowlog.Recorder.
	u := flowlog.Update{ID: 1, SentDelta: flowlog.Counters{Packets: 5, Bytes: 400}, ReceivedDelta: flowlog.Counters{Packets: 4, Bytes: 9000}}
	u.Protocol = 6
	u.Source = flowlog.Endpoint{Addr: netip.MustParseAddr("10.32.0.1"), Port: 40000, Identity: flowlog.Identity{Name: "web"}}
	u.Destination = flowlog.Endpoint{Addr: netip.MustParseAddr("10.32.0.2"), Port: 5432, Identity: flowlog.Identity{Name: "db"}}
	exporter.Export(u)

	ctx, cancel := context.WithCancel(context.Background())
	cancel() // Run writes what has accumulated, and returns
	if err := exporter.Run(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(exporter.Status().Exported, "records, one for each direction")
	// Output: 2 records, one for each direction
}
