package station_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/overweave/overweave/sleeve/station"
)

// This example runs two stations in one process. The first creates a network and serves HTTP, and
// the second joins the network and fetches the page by name.
func Example() {
	ctx := context.Background()
	password := rand.Text()
	server, err := station.Join(ctx, station.Config{Listen: "127.0.0.1:0", Password: password, Hostname: "web"})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	l, err := server.Listen("tcp", ":80")
	if err != nil {
		log.Fatal(err)
	}
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "hello from", server.Hostname())
	}))

	client, err := station.Join(ctx, station.Config{
		Peers: []string{server.ListenAddr().String()}, Listen: "127.0.0.1:0", Password: password,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	resp, err := client.HTTPClient().Get("http://web")
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.Copy(os.Stdout, resp.Body); err != nil {
		log.Fatal(err)
	}
	// Output: hello from web.weave.local
}

func ExampleNode_Resolve() {
	ctx := context.Background()
	n, err := station.Join(ctx, station.Config{Listen: "127.0.0.1:0", Password: rand.Text(), Hostname: "sensor-7"})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()
	addrs, err := n.Resolve(ctx, "sensor-7")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n.Hostname(), addrs[0] == n.Addr())
	// Output: sensor-7.weave.local true
}

func ExampleNode_ListenPacket() {
	n, err := station.Join(context.Background(), station.Config{Listen: "127.0.0.1:0", Password: rand.Text(), Hostname: "metrics"})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()
	receiver, err := n.ListenPacket("udp", ":8125")
	if err != nil {
		log.Fatal(err)
	}
	defer receiver.Close()

	sender, err := n.Dial("udp", "metrics:8125") // any host in the network can dial this name
	if err != nil {
		log.Fatal(err)
	}
	defer sender.Close()
	fmt.Fprint(sender, "temperature:21|g")

	buf := make([]byte, 1500)
	size, _, err := receiver.ReadFrom(buf)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", buf[:size])
	// Output: temperature:21|g
}
