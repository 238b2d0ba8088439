package keyring_test

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"log"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

func Example() {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	network := meshtest.NewNetwork(time.Millisecond)
	operatorPublic, operatorKey, _ := ed25519.GenerateKey(nil)

	var confirmed []peer.Identity
	start := func(name peer.Name, addr string, targets ...string) (*mesh.Router, *keyring.Manager) {
		public, key, _ := ed25519.GenerateKey(nil)
		confirmed = append(confirmed, peer.Identity{Name: name, Key: peer.Key(public)})
		listen := netip.MustParseAddrPort(addr)
		router, err := mesh.New(mesh.Config{
			Name: name, Password: []byte("old password"), IdentityKey: key,
			Listen: listen, Network: network.Host(listen.Addr()), Targets: targets,
		})
		if err != nil {
			log.Fatal(err)
		}
		manager, err := keyring.New(keyring.Config{Router: router, Operator: peer.Key(operatorPublic)})
		if err != nil {
			log.Fatal(err)
		}
		running.Go(func() { _ = router.Run(ctx) })
		running.Go(func() { _ = manager.Run(ctx) })
		return router, manager
	}
	_, manager := start(1, "10.0.0.1:6783")
	second, _ := start(2, "10.0.0.2:6783", "10.0.0.1")

	operator := keyring.Operator{Key: operatorKey, Cluster: manager}
	if err := operator.Rotate(ctx, []byte("new password"), confirmed); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%q\n", second.Passwords())
	// Output: ["new password"]
}
