//go:build kubernetes

package addon_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// hostNetwork opens the connections of a mesh in a host's namespace.
type hostNetwork struct{ *lab.Host }

func (n hostNetwork) Listen(_ context.Context, addr netip.AddrPort) (net.Listener, error) {
	return n.Host.Listen("tcp", addr.String())
}

func (n hostNetwork) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	return n.DialContext(ctx, "tcp", to.String())
}

func (hostNetwork) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	addr, err := netip.ParseAddr(host)
	return []netip.Addr{addr}, err
}

// weaveNetName returns the peer name of the machine's stand-in for Weave Net.
func (m *machine) weaveNetName() peer.Name { return 0x020000000100 + peer.Name(m.addr.As4()[3]) }

// runWeaveNet runs a stand-in for Weave Net, which has only Weave Net's handshake and gossip, and carries no
// frames. The returned function stops the stand-in, and writes Weave Net's data file.
func (m *machine) runWeaveNet(password string, seeds []peer.Name) (stop func()) {
	t := m.rig.t
	level := mesh.SecurityLegacy
	if password == "" {
		level = mesh.SecurityNone
	}

	router, err := mesh.New(mesh.Config{
		Name:        m.weaveNetName(),
		Nickname:    m.name,
		Listen:      netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
		Password:    []byte(password),
		MinSecurity: level,
		NoDeltas:    true,
		Network:     hostNetwork{m.Host},
	})
	require.NoError(t, err)

	store := new(ipam.MemStore)
	allocator, err := ipam.New(ipam.Config{
		Bus:       router,
		Universe:  netip.MustParsePrefix("10.32.0.0/12"),
		Store:     store,
		Bootstrap: ipam.Seed(seeds...),
	})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	var engines sync.WaitGroup
	engines.Go(func() { _ = router.Run(ctx) }) // the add-ons notice a failure
	engines.Go(func() { _ = allocator.Run(ctx) })
	t.Cleanup(engines.Wait)
	require.NoError(t, allocator.Prime(ctx))

	return func() {
		cancel()
		engines.Wait()

		saved, err := store.Load()
		require.NoError(t, err)
		require.NoError(t, ipam.WriteWeaveNet(m.path("lib/weave/weave-netdata.db"), saved))
	}
}

// startWeaveNet runs the stand-in on some machines, and registers them as Weave Net does.
func (c *controlPlane) startWeaveNet(password string, machines ...*machine) map[*machine]func() {
	var seeds []peer.Name
	var members []string
	for _, m := range machines {
		seeds = append(seeds, m.weaveNetName())
		members = append(members, fmt.Sprintf(`{"PeerName":"%s","NodeName":"%s"}`, m.weaveNetName(), m.name))
	}
	c.kubectl("", "create", "configmap", "weave-net", "-n", "kube-system")
	c.kubectl("", "annotate", "configmap", "weave-net", "-n", "kube-system", `kube-peers.weave.works/peers={"Peers":[`+strings.Join(members, ",")+`]}`)

	stops := map[*machine]func(){}
	for _, m := range machines {
		stops[m] = m.runWeaveNet(password, seeds)
	}
	return stops
}

// awaitConnection waits until the add-on has a direct connection to a peer.
func (m *machine) awaitConnection(name peer.Name) {
	m.rig.t.Helper()
	m.rig.until(m.name+" is connected", func() error {
		if !slices.ContainsFunc(m.report().Router.Connections, func(c mesh.ConnStatus) bool { return c.Name == name }) {
			return fmt.Errorf("no connection to %s", name)
		}
		return nil
	})
}

// TestNodesMigrateAtWeaveNetLevel checks that each kind of node stays connected to a node that still runs Weave Net.
func TestNodesMigrateAtWeaveNetLevel(t *testing.T) {
	for name, secret := range map[string]string{"password": password, "guessable password": "changeme", "no password": ""} {
		t.Run(name, func(t *testing.T) {
			var env []string
			if secret != "" {
				env = append(env, "WEAVE_PASSWORD="+secret)
			}

			r := newRig(t)
			c := r.cluster()
			patched, switched, last := c.node("patched", 1), c.node("switched", 2), c.node("last", 3)
			stop := c.startWeaveNet(secret, patched, switched, last)

			// Weave Net's manifest serves a node without data as well as a node with Weave Net's data.
			added := c.node("added", 4)
			added.weaveNetManifest = true
			r.await(added.start(env...))

			stop[patched]()
			patched.weaveNetManifest = true
			r.await(patched.start(env...))

			// With our manifest, the imported data sets the level, also after a restart.
			stop[switched]()
			r.await(switched.start(env...))
			switched.stop(syscall.SIGTERM)
			r.await(switched.start(env...))

			for _, m := range []*machine{added, patched, switched} {
				m.awaitConnection(last.weaveNetName())
				require.NoError(t, m.probe("/status"))
			}

			// A node with neither the manifest nor the data joins via the migrated nodes.
			plain := c.node("plain", 5).start(env...)
			plain.awaitOutput("status peers", last.weaveNetName().String())
			r.requireOneNetwork(added, patched, switched, plain)
		})
	}
}

// TestNodesMigrateWithNewlineInSecret mounts a Secret that was created from a file. Weave Net takes the
// final newline for a part of the password.
func TestNodesMigrateWithNewlineInSecret(t *testing.T) {
	const secret = password + "\n"
	r := newRig(t)
	c := r.cluster()
	first, last := c.node("first", 1), c.node("last", 2)
	c.startWeaveNet(secret, first, last)[first]()

	first.write("run/password", secret)
	r.await(first.start("WEAVE_PASSWORD="+secret, "WEAVER_SECRET_FILE=/run/password", "EXTRA_ARGS=--min-security=legacy"))
	first.awaitConnection(last.weaveNetName())
}

// TestNodesStopRolloutThatRefusesWeaveNet requires the PAKE on the first migrated node. Both manifests' readiness probes must fail.
func TestNodesStopRolloutThatRefusesWeaveNet(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	first := c.node("first", 1)
	c.startWeaveNet(password, first, c.node("second", 2))[first]()

	for _, probe := range []string{"/status", "/ready"} {
		first.weaveNetManifest = probe == "/status"
		first.start(withPassword, "EXTRA_ARGS=--min-security=pake")
		r.until(probe+" names the remedy", func() error { return contains(fmt.Sprint(first.probe(probe)), "--min-security=legacy") })
		first.stop(syscall.SIGTERM)
	}

	// Our manifest does not imply Weave Net's level.
	added := c.node("added", 3).start(withPassword)
	added.awaitOutput("status problems", "cannot join node second")
	require.Error(t, added.ready())
}
