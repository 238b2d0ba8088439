package docker

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
)

// newServices starts the core of a daemon with files on a simulated host.
func newServices(t *testing.T, host daemontest.Host, c core.Config) core.Daemon {
	c.Range, c.DBPrefix = daemontest.Range, cmp.Or(c.DBPrefix, t.TempDir())
	return host.Open(c).Daemon()
}

// exitedEndpoint leaves the record of an endpoint whose container has exited.
func exitedEndpoint(t *testing.T, host daemontest.Host, s core.Daemon, addr netip.Prefix) {
	host.AddNetNS("exits")
	_, err := s.Attach(t.Context(), node.Request{ID: addr.Addr().String(), NetNS: "exits", Addresses: []netip.Prefix{addr}})
	require.NoError(t, err)
	host.RemoveNetNS("exits")
}

func TestGraceDelay(t *testing.T) {
	lost, container := time.Unix(1000, 0), overlayip.ParseOwner("web")
	require.Zero(t, graceDelay(container, lost, lost.Add(-time.Hour)), "Docker has been running all the time")
	require.Equal(t, time.Minute, graceDelay(container, lost, lost.Add(time.Minute)), "Docker was down for a minute")
	require.Equal(t, engineTime, graceDelay(container, lost, lost.Add(time.Hour)), "Docker does not come back")
	require.Zero(t, graceDelay(overlayip.ParseOwner("cni:net/pod/eth0"), lost, lost.Add(time.Minute)), "Docker does not restart pods")
}

// TestReconcileDockerNetwork checks that the addresses for Docker are freed that were lost with the previous run, but not those that
// clients of Weave Net's API have got without saying for which container.
func TestReconcileDockerNetwork(t *testing.T) {
	host, c := daemontest.NewHost(t), core.Config{DBPrefix: t.TempDir()}
	start := func() *network {
		host.Crash()
		return newNetwork(newServices(t, host, c))
	}
	call := func(d *network, method, path string) string {
		w := httptest.NewRecorder()
		require.NoError(t, weavenet.New(weavenet.Config{}, nil, false).Init(d.core.(core.Daemon)))
		d.core.Hooks().Control[0](&net.UnixAddr{Net: "unix"}, d.core.Mux()).ServeHTTP(w, httptest.NewRequest(method, path, nil))
		require.Less(t, w.Code, http.StatusBadRequest, w.Body)
		return w.Body.String()
	}
	var d *network
	reconciled := func() (left []string) {
		d = start()
		require.NoError(t, d.Reconcile(t.Context(), nil))
		for _, o := range d.core.IPAM().Owners() {
			left = append(left, o.Owner)
		}
		return left
	}

	d = start()
	_, err := d.Allocate(t.Context(), "", netip.Prefix{}, netip.Prefix{})
	require.NoError(t, err)
	anonymous := netip.MustParsePrefix(call(d, "POST", "/ip/_")).Addr().String()
	call(d, "PUT", "/ip/_/10.32.0.9/16")
	require.ElementsMatch(t, []string{anonymous, "10.32.0.9"}, reconciled())

	call(d, "DELETE", "/ip/"+anonymous)
	d = start()
	for range 2 { // the second one is that of the client
		_, err = d.Allocate(t.Context(), "", netip.Prefix{}, netip.Prefix{})
		require.NoError(t, err)
	}
	require.Equal(t, []string{"10.32.0.9"}, reconciled())
}

// TestReconcileDualStack removes a container while the daemon is down. Its attachment outlasts the
// reconciliation if the grace period is long, and then frees only the IPv4 address.
func TestReconcileDualStack(t *testing.T) {
	host := daemontest.NewHost(t)
	s := newServices(t, host, core.Config{Range6: netip.MustParsePrefix("fd00::/48")})
	addrs, err := s.Pools().Allocate(t.Context(), ipam.Anonymous, netip.Prefix{})
	require.NoError(t, err)
	require.Len(t, addrs, 2)
	exitedEndpoint(t, host, s, addrs[0])

	require.NoError(t, newNetwork(s).Reconcile(t.Context(), nil))
	require.Len(t, s.IPAM().Owners(), 1, "the grace period has not ended")
	require.NoError(t, s.Detach(t.Context(), addrs[0].Addr().String()))
	require.Empty(t, s.Pools().Owners())
}

// TestConnectClaimsAddress ends the attachment of a container that has lost its interface, as after a reboot, when Docker has already got
// the same address for the next start of the container.
func TestConnectClaimsAddress(t *testing.T) {
	addr := netip.MustParsePrefix("10.32.0.9/16")
	host, id := daemontest.NewHost(t), addr.Addr().String()
	d := newNetwork(newServices(t, host, core.Config{}))
	exitedEndpoint(t, host, d.core.(core.Daemon), addr)
	require.NoError(t, d.Claim(t.Context(), addr))
	require.NoError(t, d.core.(core.Daemon).Detach(t.Context(), id))
	require.Empty(t, d.core.IPAM().Owners())
	_, err := d.Connect(t.Context(), plugin.Endpoint{ID: "0123456789ab", Address: addr})
	require.ErrorIs(t, err, errors.ErrUnsupported, "a simulated host cannot create the interface")
	require.Equal(t, []netip.Prefix{addr}, d.core.Pools().Addresses(id))
}

// TestEarlierWaitProgram checks that the daemon starts if it cannot replace the waiting program of an earlier version, as on a full disk.
func TestEarlierWaitProgram(t *testing.T) {
	if err := wait.CheckStatic(); err != nil {
		labtest.Unavailable(t, err)
	}
	d, dir := &Feature{core: newServices(t, daemontest.NewHost(t), core.Config{})}, t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "w.new", "in the way"), 0o700))
	require.Error(t, d.provideWait(dir))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "w"), nil, 0o700))
	require.NoError(t, d.provideWait(dir))
}
