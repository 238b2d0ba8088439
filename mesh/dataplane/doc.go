// Package dataplane lets a [mesh.Router] carry Ethernet frames. [Attach] builds the switch between a host and a
// list of overlays, and gives it to the router, whose Run method then runs all of them:
//
//	router, err := mesh.New(mesh.Config{Store: st, Listen: listen, Targets: peers, Password: password})
//	host, err := hostnet.Open(hostnet.Config{Peer: router.Local(), Store: st})
//	defer host.Close()
//	_, err = dataplane.Attach(dataplane.Config{
//		Router:   router,
//		Host:     host,
//		Carriers: []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{}},
//	})
//	err = router.Run(ctx)
//
// Only the router is told the peer's name, port and password. The package is portable; fastdp/hostnet and
// fastdp/tunnels add a Linux bridge and the kernel's tunnels. The program in examples/ethernet is a complete daemon.
//
// # Stopping
//
// When the context of Router.Run ends, the data plane first asks the other peers to hold their frames, and delivers
// the frames in flight; see [Plane.Drain]. The next run reconnects at once. That needs mesh.Config.Store.
//
// Router.Run fails if the host, the port or an overlay fails. It also fails, with an error that wraps
// [mesh.ErrNameTaken], if another running peer has this peer's name.
package dataplane
