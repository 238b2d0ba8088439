// Package network divides an overlay into named networks. A network has a name, an IPv4 subnet that
// is carved out of the allocator's range, and an IPv6 subnet if the peers allocate IPv6 addresses.
//
//	networks, err := network.New(network.Config{Bus: router, IPAM: allocator})
//	go networks.Run(ctx)
//
//	shop, err := networks.Create(ctx, network.Network{Name: "shop"})
//	addr, err := allocator.Allocate(ctx, "db", shop.Subnet)
//	_, err = host.Attach(ctx, hostnet.Attachment{
//		Port: "vethdb", NetNS: "db", Addresses: []netip.Prefix{addr}, Network: shop.Subnet,
//	})
//	err = names.Register(shop.Qualify("db", names.Domain()), "db", addr.Addr())
//
// This package decides which networks exist. Package fastdp/hostnet keeps their frames apart, and
// [Registry.View] keeps their DNS names apart.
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
// No interface has that address. Pass the services from [Config.OnServices] to package fastdp/balancer,
// which translates the connections of clients, and answer their queries from [Registry.WithServices].
//
// # Routes
//
// A [Route] leads from a network to a subnet outside the overlay, through one of the peers that offer it:
//
//	err = networks.SetOffers([]network.Offer{{Prefix: office, NetworkID: shop.ID, Via: hostAddr}})
//
// All peers choose the same gateway, and keep it until it fails. This package only makes that choice.
// Package fastdp/node also configures the gateway and the containers.
//
// # Guarantees
//
//   - A new subnet covers no allocated address. Every peer that owns a part of the subnet has to
//     confirm that, and stops allocating from the subnet for other purposes before it does.
//   - Peers that can reach each other create a name only once, even if they ask at the same moment.
//   - A network outlives any one host, because its free addresses are kept on several hosts.
//   - A network never changes, and its removal is stored permanently. A peer that returns with an old
//     copy cannot bring it back.
//   - Two sides of a partition can create the same name. Neither network wins when they meet:
//     [Registry.Lookup] fails with [ErrConflict] until one is removed, and existing members keep working.
//   - A virtual address is allocated like any other address. It does not change while the service has
//     backends. It stays for a day afterwards, unless its subnet is full and the address is needed.
//
// The protocol is described in docs/protocol/networks.md.
package network
