package dns_test

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/dns"
)

// This table serves one host. To share the names with other hosts, set Config.Bus to a mesh.Router.
func Example() {
	table, err := dns.New(dns.Config{})
	if err != nil {
		panic(err)
	}
	if err := table.Register("web.weave.local", "container-1", netip.MustParseAddr("10.32.0.1")); err != nil {
		panic(err)
	}
	addrs, _ := table.Lookup("web.weave.local")
	name, _ := table.Reverse(addrs[0])
	fmt.Println(addrs, name)
	fmt.Println(table.Unregister(dns.Match{Owner: "container-1"}))
	// Output:
	// [10.32.0.1] web.weave.local.
	// 1
}
