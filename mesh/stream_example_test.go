package mesh_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// One peer serves HTTP on the mesh, and another peer sends it a request. The peers run on a simulated
// network, as they would in a test.
func ExampleRouter_DialContext() {
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	network := meshtest.NewNetwork(time.Millisecond)
	run := func(name, ip string, targets ...string) *mesh.Router {
		addr := netip.MustParseAddr(ip)
		r, err := mesh.New(mesh.Config{
			Name: peer.MustParse(name), Network: network.Host(addr),
			Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Targets: targets,
		})
		check(err)
		wg.Go(func() { _ = r.Run(ctx) })
		wait(func() bool { return r.Addr().IsValid() })
		return r
	}
	server, client := run("0a::1", "10.0.0.1"), run("0a::2", "10.0.0.2", "10.0.0.1")

	listener, err := server.Listen("web")
	check(err)
	wg.Go(func() {
		_ = http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintln(w, "hello,", r.RemoteAddr)
		}))
	})

	check(client.WaitSync(ctx))
	web := http.Client{Transport: &http.Transport{DialContext: client.DialContext}}
	addr := mesh.StreamAddr{Peer: server.Self().Name, Service: "web"}
	resp, err := web.Get("http://" + addr.Host() + "/")
	check(err)
	defer resp.Body.Close()
	_, err = io.Copy(os.Stdout, resp.Body)
	check(err)
	// Output: hello, [0a:00:00:00:00:02]:web
}
