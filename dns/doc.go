// Package dns keeps a table of DNS names for containers or services, on one host or replicated to
// every peer of a mesh. Each peer registers its own names, and answers lookups for the whole cluster
// from memory. Package [github.com/overweave/overweave/dns/dnsserver] serves the table over UDP and TCP.
//
// This program starts a DNS server, registers a name for the server's address, and resolves that name:
//
//	package main
//
//	import (
//		"context"
//		"fmt"
//		client "github.com/miekg/dns"
//		"github.com/overweave/overweave/dns"
//		"github.com/overweave/overweave/dns/dnsserver"
//	)
//
//	func main() {
//		sockets, err := dnsserver.Listen("127.0.0.1:0")
//		check(err)
//		table, err := dns.New(dns.Config{})
//		check(err)
//		check(table.Register("ns.weave.local", "my-program", sockets.Addr().Addr()))
//		server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: table})
//		check(err)
//		go server.Run(context.Background())
//		response, err := client.Exchange(new(client.Msg).SetQuestion("ns.weave.local.", client.TypeA), sockets.Addr().String())
//		check(err)
//		fmt.Println(response.Answer[0])
//	}
//
//	func check(err error) {
//		if err != nil {
//			panic(err)
//		}
//	}
//
// The program prints:
//
//	ns.weave.local.	1	IN	A	127.0.0.1
//
// # One host or a cluster
//
// A table without [Config.Bus] holds the names of one host, and answers at once. To share the names, set
// Bus to a mesh.Router or any other [gossip.Bus], and call [Table.Run]. The table uses the wire format of
// Weave Net 2.8. In both cases, a program must register its names again after a restart, and
// [Config.OnChange] helps it to store them.
//
// With [Config.IPv6], names can have IPv6 addresses too.
//
// # Shared names and wildcards
//
// Several peers may register the same name, and [Table.Lookup] returns all of its addresses. On a
// mesh.Router, it omits the addresses of peers that appear to be down; see [Config.Bus]. Call
// [Table.SetHealth] to omit the addresses of programs that fail their health checks.
//
// A name whose first label is "*", such as "*.apps.weave.local", is a wildcard as defined in
// RFC 4592. It matches names below apps.weave.local unless they, or a closer ancestor, exist.
//
// # Guarantees
//
//   - The table is a CRDT, so peers that can reach each other converge on the same contents. An
//     [Entry] is identified by its name, its address, the peer that registered it (its origin) and
//     an owner such as a container ID. Its version increases whenever it is removed or restored.
//     The higher version wins, and the later removal breaks a tie.
//   - A peer can change only its own entries.
//   - A removed entry remains as a tombstone for 30 to 60 minutes, so a peer that was unreachable
//     cannot bring it back.
//   - A peer's entries are dropped [Config.Hold] after the mesh has lost that peer. While
//     the bus says that its addresses work, that time does not begin.
//   - Entries that arrive before the peer that registered them is known as a member are set aside for
//     at least 30 seconds, and are merged if that peer joins.
//   - A restarted peer receives the other peers' entries within one gossip interval. With
//     [Config.Memory], it answers from the entries that it had before until then. It must register its
//     own names again. Its entries from the previous run are removed unless [Config.Keep] accepts them.
//
// The wire format and the differences from Weave Net are described in [the DNS protocol].
//
// [the DNS protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-dns.md
package dns
