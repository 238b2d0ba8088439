// Traffic runs a command while the container "client" of upgrade.sh uses the network, and fails unless
// every ping, connection and lookup was flawless.
//
// Usage: traffic NEIGHBOUR SERVER GUARDED RESOLVER COMMAND [ARG...]
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/rig/steady"
)

const echoPort = 7

var printer = netip.MustParseAddr("198.51.100.9")

func main() {
	addr := func(i int) netip.Addr { return netip.MustParseAddr(os.Args[i]) }
	neighbour, server, guarded, resolver := addr(1), addr(2), addr(3), netip.AddrPortFrom(addr(4), 53)
	client := open("client")
	serveOutsideNames()

	traffic := steady.New(1)
	defer traffic.Close()
	for _, name := range []string{"server", "guarded", "office"} {
		check(traffic.Serve(open(name), echoPort))
	}
	check(traffic.Ping("to another host", client, server, nil))
	traffic.Connect("through a service", client, netip.AddrPortFrom(lookUp(client, resolver, "echo.weave.local."), echoPort))
	traffic.Connect("through a route", client, netip.AddrPortFrom(printer, echoPort))
	traffic.Connect("past an access list", client, netip.AddrPortFrom(guarded, echoPort))
	traffic.Lookup(client, resolver, "neighbour.weave.local", neighbour)
	traffic.Lookup(client, resolver, "server.weave.local", server)
	traffic.Lookup(client, resolver, "printer.example.com", printer)
	take(traffic, 0) // the flows have started before the cluster knew about them
	take(traffic, 0)

	cmd := exec.Command(os.Args[5], os.Args[6:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	check(cmd.Run())
	report := take(traffic, 10*time.Second)
	fmt.Printf("traffic during %v:\n%v\n", cmd.Args, report)
	if slices.ContainsFunc(report, func(r steady.Result) bool { return !r.Flawless() }) {
		log.Fatal("the traffic was disturbed")
	}
}

func take(traffic *steady.Traffic, grace time.Duration) steady.Report {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	report, err := traffic.Take(ctx, grace)
	check(err)
	return report
}

// serveOutsideNames runs the upstream name server. Its answers cannot be cached, so every lookup is forwarded.
func serveOutsideNames() {
	var conn net.PacketConn
	check(open("lan").Do(func() (err error) {
		conn, err = net.ListenPacket("udp4", "192.0.2.53:53")
		return err
	}))
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		response := new(dns.Msg).SetReply(query)
		response.RecursionAvailable = true
		if q := query.Question[0]; q.Qtype == dns.TypeA {
			response.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: printer.AsSlice()}}
		}
		_ = w.WriteMsg(response)
	}))
}

func lookUp(from *namespace.Handle, resolver netip.AddrPort, name string) (addr netip.Addr) {
	check(from.Do(func() error {
		client := dns.Client{Timeout: time.Minute}
		response, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), resolver.String())
		if err != nil || len(response.Answer) == 0 {
			return errors.Join(fmt.Errorf("%s has no address", name), err)
		}
		addr, _ = netip.AddrFromSlice(response.Answer[0].(*dns.A).A.To4())
		return nil
	}))
	return addr
}

func open(name string) *namespace.Handle {
	ns, err := namespace.Open("/run/netns/" + name)
	check(err)
	return ns
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
