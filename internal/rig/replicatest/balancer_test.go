package replicatest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

var virtualAddr = address(500)

// A balancer sends each connection to virtualAddr to a random replica that is listening.
type balancer struct {
	masquerade bool // the replicas see these connections come from virtualAddr
	inTurn     bool // round robin replaces the random choice
	network    *meshtest.Network

	mu       sync.Mutex
	backends []netip.Addr
	dials    int // to any address
}

func (b *balancer) countDials() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dials
}

// A backend is the network of one replica.
type backend struct {
	mesh.Network
	*balancer
	addr   netip.Addr
	random *rand.Rand // guarded by mu
}

func (b backend) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.backends = append(b.backends, b.addr)
	return b.Network.Listen(ctx, at)
}

func (b backend) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	source, real := b.Network, to
	b.mu.Lock()
	b.dials++
	if to.Addr() == virtualAddr {
		choice := b.random.IntN(len(b.backends))
		if b.inTurn {
			choice = b.dials % len(b.backends)
		}
		real = netip.AddrPortFrom(b.backends[choice], to.Port())
		if b.masquerade {
			source = b.network.Host(virtualAddr)
		}
	}
	b.mu.Unlock()

	conn, err := source.Dial(ctx, from, real)
	if err != nil {
		return nil, err
	}
	return clientConn{conn, netip.AddrPortFrom(b.addr, 40000), to}, nil
}

// A clientConn has the addresses from before the translation.
type clientConn struct {
	net.Conn
	local, remote netip.AddrPort
}

func (c clientConn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c clientConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

// start starts replicas whose only target is the balancer's address.
func (b *balancer) start(t *testing.T, random *rand.Rand) (routers []*mesh.Router) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)

	pause := []time.Duration{time.Microsecond, 100 * time.Millisecond, 3 * time.Second}[random.IntN(3)]
	for i := range 2 + random.IntN(5) {
		addr := address(i + 1)
		router, err := mesh.New(mesh.Config{
			Name:      peer.Name(1 + random.Uint64N(1<<40)),
			Listen:    netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
			Network:   backend{b.network.Host(addr), b, addr, rand.New(rand.NewPCG(random.Uint64(), 0))},
			Plaintext: true,
		})
		require.NoError(t, err)
		routers = append(routers, router)

		// With the shortest pause, all replicas listen before the first replica dials.
		running.Go(func() { assert.NoError(t, router.Run(t.Context())) })
		time.AfterFunc(time.Millisecond, func() { assert.NoError(t, router.Connect(false, virtualAddr.String())) })
		time.Sleep(pause)
	}
	return routers
}

// TestBalancerAddress expects one full mesh that then stops dialling.
func TestBalancerAddress(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 30, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := &balancer{network: meshtest.NewNetwork(time.Millisecond), masquerade: seed%2 == 0}
				routers := b.start(t, rand.New(rand.NewPCG(seed, 0)))
				time.Sleep(time.Minute)
				for _, r := range routers {
					require.Len(t, r.Peers(), len(routers), "more than one mesh")
					require.Len(t, r.Status().Connections, len(routers)-1, "not a full mesh")
				}

				time.Sleep(3 * time.Minute)
				settled := b.countDials()
				time.Sleep(7 * time.Minute)
				require.Equal(t, settled, b.countDials(), "still dialling")
			})
		})
	}
}

// Every other attempt of the second replica leads back to itself, beginning with the first attempt.
func TestRoundRobinBalancer(t *testing.T) {
	for _, target := range []string{"balancer.example", virtualAddr.String()} {
		synctest.Test(t, func(t *testing.T) {
			b := &balancer{network: meshtest.NewNetwork(time.Millisecond), inTurn: true}
			b.network.SetName("balancer.example", virtualAddr)

			for i, targets := range [][]string{nil, {target}} {
				addr := address(i + 1)
				router, err := mesh.New(mesh.Config{
					Name:      peer.Name(i + 1),
					Listen:    netip.AddrPortFrom(addr, mesh.DefaultPort),
					Network:   backend{b.network.Host(addr), b, addr, rand.New(rand.NewPCG(0, 0))},
					Targets:   targets,
					Plaintext: true,
				})
				require.NoError(t, err)
				runEngine(t, router.Run)

				require.NoError(t, router.WaitSync(t.Context()))
				require.Len(t, router.Peers(), i+1, target)
			}
		})
	}
}
