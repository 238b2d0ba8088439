// Package station lets a Go program join an overlay network directly. The program needs no
// privileges, network device, local daemon or control server.
//
//	n, err := station.Join(ctx, station.Config{Peers: []string{"10.0.0.5"}, Password: secret, Hostname: "sensor-7"})
//	defer n.Close()
//	l, err := n.Listen("tcp", ":80")          // reachable as http://sensor-7.weave.local
//	c, err := n.Dial("tcp", "database:5432")  // connect to a container by name
//	g, err := n.JoinGroup("239.1.1.1:5000")   // join a multicast group
//
// Such a program is called a station. It is a peer of the mesh with its own IP address, MAC address
// and DNS name, and it looks like an ordinary container to the other peers.
//
// # Creating and joining a network
//
// A station without [Config.Peers] creates a new network. It listens on the default port, 6783, so
// other peers need only its IP address. A station with Peers joins an existing network, which may
// consist of weaver daemons, other stations or, with [Config.MinSecurity], Weave Net routers. It accepts
// direct connections on the first free port from 6790 upwards.
//
// Stations that list each other in Peers and set Listen to ":6783" can start in any order. They wait
// for each other and create the network if it does not exist yet.
//
// When a station without Peers restarts, it creates a second network, which merges with the original
// as soon as the other stations reconnect. Its peer name depends on its underlay address. If it starts
// at boot, either set [Config.Dir] or wait until the machine has its address.
//
// # Names
//
// After registering its DNS name, a station watches for half a second for another station that
// registered the same name at the same moment. One of them keeps the name. The other station gets
// [ErrNameTaken], or picks a different name if [Config.Hostname] is empty.
//
// Two stations can still get the same name during a network partition, or if gossip is slow. As soon as
// they hear of each other, the station that got the name later gives it up. It picks a different name if
// Config.Hostname is empty. Otherwise it fails: [Node.Done] is closed, and [Node.Close] returns
// ErrNameTaken. A running station never gives up its name for a container; the name then
// resolves to both addresses.
//
// # Addresses
//
// A station allocates exactly one address and releases it in [Node.Close]. A station that is killed
// keeps its address. Its peer name is derived from the machine, the underlay address and the listen
// port, so a restarted station gets the same peer name and the same address. Crashes therefore do not
// leak addresses: a machine never holds more addresses than the number of stations that ran on it
// concurrently. With [Config.Dir], a station also keeps its address when the port or the underlay
// address changes.
//
// If a running station is unreachable for a day, another host may get its address. The station then fails
// when it reconnects; see [Node.Done].
//
// With [Config.IPv6], the station also has an IPv6 address, which is derived from its peer name; see
// [Node.Addr6]. Names then resolve to the addresses of both families, and Dial tries IPv4 first.
//
// Free addresses are owned by the daemons, or by the station that created the network. No new
// station can join while their owner is down. If the owner has left permanently without calling
// [Node.Close], start a daemon in the network and run "weaver rmpeer" to take over its addresses.
//
// A new container counts as a new machine. If a station is killed together with its container, its
// address is reclaimed after a day; see package ipam. Containers on different machines that share a
// host name each need their own [Config.Hostname]. Otherwise they may derive the same peer name and
// conflict with each other.
package station
