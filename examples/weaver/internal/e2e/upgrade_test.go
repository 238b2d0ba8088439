package e2e

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
)

var releasedWeaver = daemontest.LastRelease

// member is a host of a cluster that is upgraded.
type member struct {
	*host
	peers     []string
	daemon    *lab.Cmd
	container *lab.Namespace
	addr      netip.Prefix
}

// run stops the running daemon and starts one of the given version.
func (m *member) run(weaver string) {
	m.t.Helper()
	if m.daemon != nil {
		end(m.t, m.daemon, syscall.SIGTERM)
	}
	m.use(weaver)
	m.daemon = m.start(m.peers...)
}

// use makes the host start daemons of another version.
func (h *host) use(weaver string) {
	// Only the test binary can receive the kept sockets; see daemontest.ResolveListenPID. They would occupy the ports.
	if h.store != nil && weaver != weaverPath(h.t) {
		h.store.Empty()
	}
	h.program = weaver
}

// testUpgrade upgrades three hosts from the last release one by one, and rolls one back. No TCP connection between containers
// may break, no address may change, and all links must use the preferred overlay of the mode. The hosts have a password
// and no --min-security, so each release runs with its own default.
func testUpgrade(t *testing.T, mode, overlay string) {
	released := releasedWeaver(t)
	l := labtest.New(t)
	underlay, err := l.Switch("underlay")
	require.NoError(t, err)
	all := []string{"10.99.0.1", "10.99.0.2", "10.99.0.3"}
	var members []*member
	for i, address := range all {
		m := &member{host: addHost(t, l, address), peers: slices.Delete(slices.Clone(all), i, i+1)}
		m.args = append(m.args, "--name", fmt.Sprintf("02::%d", i+1), "--mode", mode, "--password", randomPassword, "--ipalloc-init", "consensus=3")
		m.env = []string{labVariable + "="}
		_, err := underlay.Join(m.Host, netip.PrefixFrom(netip.MustParseAddr(address), 24))
		require.NoError(t, err)
		m.run(released)
		members = append(members, m)
	}
	waitFor(t, func() bool { return allUse(members, overlay) })
	var streams []*labtest.Stream
	for i, m := range members {
		m.container = m.host.container("container-" + all[i])
		m.addr = m.attach(api.AttachRequest{NetNS: m.container.Path()}).Addresses[0]
		for _, other := range members[:i] {
			streams = append(streams, labtest.NewStream(t, m.container, other.container, other.addr.Addr()))
		}
	}
	for _, step := range []struct {
		host   int
		weaver string
	}{{0, weaverPath(t)}, {1, weaverPath(t)}, {2, weaverPath(t)}, {1, released}} {
		m := members[step.host]
		began := time.Now()
		m.run(step.weaver)
		waitFor(t, func() bool { return allUse(members, overlay) })
		m.awaitHandshakes(mesh.SecurityPAKE, mesh.SecurityPAKE)
		for _, s := range streams {
			s.GoOn()
		}
		t.Logf("host %d with %s: all links use %s after %v", step.host, filepath.Base(step.weaver), overlay, time.Since(began))
		require.Equal(t, []netip.Prefix{m.addr}, addresses(t, m.container, "ethwe"))
		require.Equal(t, []netip.Prefix{m.addr}, m.report().Attachments[0].Addresses)
	}
}

// allUse reports whether all members are connected with each other over the given overlay.
func allUse(members []*member, overlay string) bool {
	use := 0
	for _, m := range members {
		for _, c := range m.report().Router.Connections {
			if c.Link.Overlay == overlay && c.Link.Established {
				use++
			}
		}
	}
	return use == len(members)*(len(members)-1)
}

func TestUpgrade(t *testing.T) {
	t.Parallel()
	testUpgrade(t, "bridge", "sleeve2")
}

func TestKernelUpgrade(t *testing.T) {
	releasedWeaver(t) // built outside of the guest
	if labtest.RequireKernel(t, lab.OpenVSwitch) {
		testUpgrade(t, "bridged_fastdp", "fastdp2")
	}
}
