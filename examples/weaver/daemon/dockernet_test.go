package daemon

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/docker/wait"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestReconcileDockerNetwork checks that the addresses for Docker are freed that were lost with the previous run, but not those that
// clients of Weave Net's API have got without saying for which container.
func TestReconcileDockerNetwork(t *testing.T) {
	s, err := openState(Config{DBPrefix: filepath.Join(t.TempDir(), "db-")})
	require.NoError(t, err)
	defer s.Close()
	allocator := newAllocator(t)
	start := func() *daemon {
		d := &daemon{ipam: allocator, log: slog.New(slog.DiscardHandler)}
		d.attach, d.dockerNet = &attacher{d: d, busy: map[string]chan struct{}{}}, newDockerNetwork(d)
		d.anonymous.open(s)
		return d
	}
	call := func(d *daemon, method, path string) string {
		w := httptest.NewRecorder()
		d.weaveNetMux().ServeHTTP(w, httptest.NewRequest(method, path, nil))
		require.Less(t, w.Code, http.StatusBadRequest, w.Body)
		return w.Body.String()
	}
	reconciled := func() (left []string) {
		d := start()
		require.NoError(t, d.dockerNet.Reconcile(t.Context(), nil))
		for _, o := range allocator.Owners() {
			left = append(left, o.Owner)
		}
		return left
	}

	d := start()
	_, err = d.dockerNet.Allocate(t.Context(), netip.Prefix{})
	require.NoError(t, err)
	require.Equal(t, "10.32.0.2/16", call(d, "POST", "/ip/_"))
	call(d, "PUT", "/ip/_/10.32.0.9/16")
	require.Equal(t, []string{"10.32.0.2", "10.32.0.9"}, reconciled())

	call(d, "DELETE", "/ip/10.32.0.2")
	d = start()
	for range 2 { // the second one is that of the client
		_, err = d.dockerNet.Allocate(t.Context(), netip.Prefix{})
		require.NoError(t, err)
	}
	require.Equal(t, []string{"10.32.0.9"}, reconciled())
}

// TestConnectClaimsAddress ends the attachment of a container that has lost its interface, as after a reboot, when Docker has already got
// the same address for the next start of the container.
func TestConnectClaimsAddress(t *testing.T) {
	d := &daemon{ipam: newAllocator(t), bridge: &host.Bridge{Name: "none"}, log: slog.New(slog.DiscardHandler)}
	addr := netip.MustParsePrefix("10.32.0.9/16")
	old := api.Attachment{ID: addr.Addr().String(), Port: "vethwl012345678", Addresses: []netip.Prefix{addr}}
	d.attach = &attacher{d: d, attached: map[string]api.Attachment{old.ID: old}, busy: map[string]chan struct{}{}}
	d.dockerNet = newDockerNetwork(d)
	require.NoError(t, d.dockerNet.Claim(t.Context(), addr))
	require.NoError(t, d.attach.end(t.Context(), old))
	require.Empty(t, d.ipam.Owners())
	_, err := d.dockerNet.Connect(t.Context(), plugin.Endpoint{ID: "0123456789ab", Address: addr})
	require.ErrorContains(t, err, "bridge none")
	require.Equal(t, []netip.Prefix{addr}, d.attach.holds(old.ID))
}

// TestEarlierWaitProgram checks that the daemon starts if it cannot replace the waiting program of an earlier version, as on a full disk.
func TestEarlierWaitProgram(t *testing.T) {
	if err := wait.CheckStatic(); err != nil {
		labtest.Unavailable(t, err)
	}
	d, dir := &daemon{log: slog.New(slog.DiscardHandler)}, t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "w.new", "in the way"), 0o700))
	require.Error(t, d.provideWait(dir))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "w"), nil, 0o700))
	require.NoError(t, d.provideWait(dir))
}
