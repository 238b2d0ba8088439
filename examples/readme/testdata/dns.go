package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/mesh"
)

func main() {
	addr := netip.MustParsePrefix(map[string]string{"host1": "10.32.0.1/12", "host2": "10.32.0.2/12"}[host])
	router, err := mesh.New(mesh.Config{Name: name, Listen: listen, Targets: []string{other}, Password: password})
	check(err)
	// readme_test.go inserts the example from the documentation here.
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, sockets.Addr().String())
	}}
	for range time.Tick(10 * time.Millisecond) { // until the name has arrived
		if found, err := resolver.LookupNetIP(ctx, "ip4", otherHost+".weave.local."); err == nil {
			fmt.Println(otherHost, "is", found[0])
			break
		}
	}
	done()
}
