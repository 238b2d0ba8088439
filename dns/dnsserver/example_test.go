package dnsserver_test

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	names "github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/dns/screen"
)

// hosts is a zone of a few names. A table of the package dns is one too.
type hosts map[string]netip.Addr

func (h hosts) Lookup(name string) ([]netip.Addr, bool) {
	addr, ok := h[name]
	return []netip.Addr{addr}, ok
}

func (h hosts) Reverse(netip.Addr) (string, bool) { return "", false }

func Example() {
	sockets, err := dnsserver.Listen("127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	server, err := dnsserver.New(dnsserver.Config{
		Sockets: sockets,
		Zone:    hosts{"web.weave.local.": netip.MustParseAddr("10.32.0.1")},
		TTL:     5 * time.Second,
	})
	if err != nil {
		panic(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()

	answer, err := dns.Exchange(new(dns.Msg).SetQuestion("web.weave.local.", dns.TypeA), sockets.Addr().String())
	if err != nil {
		panic(err)
	}
	fmt.Println(answer.Answer[0])
	cancel()
	fmt.Println(<-done)
	// Output:
	// web.weave.local.	5	IN	A	10.32.0.1
	// <nil>
}

// services adds SRV, TXT and CNAME records to a table. It embeds the table, so that the server still finds
// the table's other methods.
type services struct{ *names.Table }

func (services) Records(name string) (records []dnsserver.Record, ok bool) {
	switch name {
	case "_http._tcp.weave.local.":
		return []dnsserver.Record{
			dnsserver.SRV{Port: 8080, Target: "web.weave.local"},
			dnsserver.TXT{"path=/api;v=2"},
		}, true
	case "www.weave.local.":
		return []dnsserver.Record{dnsserver.CNAME{Target: "web.weave.local"}}, true
	case "_tcp.weave.local.": // it exists, because a name below it does
		return nil, true
	}
	return nil, false
}

// This example serves SRV, TXT and CNAME records beside the addresses in a table.
func ExampleRecordZone() {
	table, err := names.New(names.Config{})
	if err != nil {
		panic(err)
	}
	if err := table.Register("web.weave.local", "container-1", netip.MustParseAddr("10.32.0.1")); err != nil {
		panic(err)
	}

	sockets, err := dnsserver.Listen("localhost:0")
	if err != nil {
		panic(err)
	}
	server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: services{table}})
	if err != nil {
		panic(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go server.Run(ctx)

	lookUp := func(name string, kind uint16) {
		response, err := dns.Exchange(new(dns.Msg).SetQuestion(name, kind), sockets.Addr().String())
		if err != nil {
			panic(err)
		}
		for _, record := range append(response.Answer, response.Extra...) {
			fmt.Println(record)
		}
	}
	lookUp("_http._tcp.weave.local.", dns.TypeSRV)
	lookUp("_http._tcp.weave.local.", dns.TypeTXT)
	lookUp("www.weave.local.", dns.TypeA)
	// Output:
	// _http._tcp.weave.local.	1	IN	SRV	0 0 8080 web.weave.local.
	// web.weave.local.	1	IN	A	10.32.0.1
	// _http._tcp.weave.local.	1	IN	TXT	"path=/api;v=2"
	// www.weave.local.	1	IN	CNAME	web.weave.local.
	// web.weave.local.	1	IN	A	10.32.0.1
}

// This example lets clients resolve only one name outside the zone.
func ExampleConfig_screen() {
	onlyAPI := func(q screen.Query) screen.Verdict {
		return screen.Verdict{Denied: q.Name != "api.example.com.", Restricted: true}
	}

	sockets, err := dnsserver.Listen("localhost:0")
	if err != nil {
		panic(err)
	}
	server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: hosts{}, Screen: onlyAPI})
	if err != nil {
		panic(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go server.Run(ctx)

	response, err := dns.Exchange(new(dns.Msg).SetQuestion("www.example.com.", dns.TypeA), sockets.Addr().String())
	if err != nil {
		panic(err)
	}
	fmt.Println(dns.RcodeToString[response.Rcode])
	// Output: NXDOMAIN
}
