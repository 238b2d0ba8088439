// Package network divides an overlay into named networks, and replicates them to all peers together
// with their services and routes. A network has a name, an IPv4 subnet from the range of an
// [ipam.Allocator], and an IPv6 subnet if the peers allocate IPv6 addresses. Addresses outside all
// named networks belong to the default network. The members of a network are the containers or
// other workloads that have addresses in it.
//
// Each peer runs one [Registry]. Here router is a mesh.Router, host is a hostnet.Host, and names is
// a dns.Table. st is the State of package mesh/state, or another [record.Store]:
//
//	networks, err := network.New(network.Config{Bus: router, IPAM: allocator, Store: st})
//	go networks.Run(ctx)
//
//	shop, err := networks.Create(ctx, network.Network{Name: "shop"})
//	addr, err := allocator.Allocate(ctx, "db", shop.Subnet)
//	_, err = host.Attach(ctx, hostnet.Attachment{
//		Port: "vethdb", NetNS: "db", Addresses: []netip.Prefix{addr}, Network: shop.Subnet,
//	})
//	err = names.Register(shop.Qualify("db", names.Domain()), "db", addr.Addr())
//
// This package only decides which networks exist. Package fastdp/hostnet isolates their traffic,
// and [Registry.View] isolates their DNS names.
//
// # Services
//
// A [Service] gives a name one virtual address for all of its backends, in a named network or in a subnet
// of the default network:
//
//	name := shop.Qualify("web", names.Domain())
//	virtual, err := networks.ServiceAddr(ctx, name, shop.Subnet)
//	networks.SetBackends([]network.Backend{{Service: name, Addr: addr}})
//
// No network interface has the virtual address. Pass the services that [Config.OnServices] reports to
// package fastdp/balancer, which translates the virtual address to a backend's address for each
// connection. Use [Registry.WithServices] to answer the clients' DNS queries.
//
// # Routes
//
// A [Route] leads from a network to a subnet outside the overlay, through one of the peers that offer it:
//
//	err = networks.SetOffers([]network.Offer{{Prefix: office, NetworkID: shop.ID, Via: hostAddr}})
//
// All peers choose the same active gateway for a route, and keep it until it fails. The other
// gateways are standbys. This package only makes that choice. Package fastdp/node also configures
// the gateway and the containers.
//
// # Guarantees
//
//   - The subnet of a new network contains no allocated address. Every peer that owns a part of the
//     subnet first stops allocating from it for other networks, and then confirms that it is unused.
//   - Peers that can reach each other get the same network, even if they create it at the same moment.
//   - A network outlives any one host, because its free addresses are kept on several hosts.
//   - A network never changes, and ends only when a user removes it. A peer that returns with an old copy
//     of a removed network drops it. If all peers have forgotten the removal, the network comes back
//     instead, and is listed in [Status.Doubtful].
//   - A peer with a full or stalled disk does not keep other peers from creating or removing networks.
//   - Two sides of a partition can create networks with the same name. When the partition heals, both
//     remain, and a network without members yields the name. If both have members, [Registry.Lookup]
//     fails with [ErrConflict] until one of the networks is removed. If their subnets overlap,
//     [Registry.Check] says whose members must be cut off.
//   - A virtual address is allocated like any other address. It does not change while the service has
//     backends. It stays for a day afterwards, unless its subnet is full and the address is needed.
//
// See [the protocol] for the messages between peers.
//
// [the protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/networks.md
package network
