package cli

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
)

// TestLinkSocket checks that commands in the add-on's container find its daemon, also after a restart, but not instead of another one.
func TestLinkSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "weaver.sock")
	for _, control := range []string{"/weavedb/weaver.sock", "/weavedb/weaver.sock", "/other"} {
		require.NoError(t, linkSocket(path, control))
		target, err := os.Readlink(path)
		require.NoError(t, err)
		require.Equal(t, "/weavedb/weaver.sock", target)
	}
	require.Error(t, linkSocket("/none/weaver.sock", "/weavedb/weaver.sock"))
}

func TestManifestRefusals(t *testing.T) {
	for args, want := range map[string]string{
		"--env IPALLOC_RANGE=10.0.0.0/16 --cni-bin-dir /usr/lib/cni -- --log-level=debug": "",
		"--env IPALOC_RANGE=10.0.0.0/16":       "unknown variable",
		"--env IPALLOC_RANGE=10.0.0.0/33":      "10.0.0.0/33",
		"--env WEAVE_EXPOSE_IP=999.1.1.1/77":   "invalid address",
		"--env WEAVE_HTTP_ADDR=127.0.0.1:7000": "probes",
		"--env WEAVE_MTU=big":                  "big",
		"--env EXPECT_NPC=false":               "invalid value",
		"--env TZ=a --env TZ=b":                "set twice",
		"--env EXTRA_ARGS=--nonsense":          "nonsense",
		"--password-secret Weave_Passwd":       "invalid Secret name",
		"--image=":                             "invalid image",
		"--cni-conf-dir net.d":                 "not an absolute path",
		"-- --nonsense":                        "nonsense",
		"IPALLOC_RANGE=10.0.0.0/16":            "unexpected argument",
	} {
		var out strings.Builder
		cmd := newManifest()
		cmd.SilenceUsage = true
		cmd.SetOut(&out)
		cmd.SetErr(io.Discard)
		cmd.SetArgs(strings.Fields("--password-secret passwd " + args))
		if err := cmd.Execute(); want == "" {
			require.NoError(t, err)
			require.Contains(t, out.String(), `path: "/usr/lib/cni"`)
		} else {
			require.ErrorContains(t, err, want, args)
			require.Empty(t, out.String())
		}
	}
}

// TestManifestNeedsPassword checks that an open network has to be requested in the manifest itself.
func TestManifestNeedsPassword(t *testing.T) {
	t.Setenv("WEAVE_PASSWORD", "k7Qm2ZxW9cVb4NpL6tRy8HsD3fGj5AeU")
	t.Setenv("WEAVER_INSECURE", "1")
	render := func(args string) (string, error) {
		return weaver(t, strings.Fields("cluster manifest "+args)...)
	}

	for _, args := range []string{
		"", "--password-secret=", "--env WEAVE_PASSWORD=", "-- --password=",
		"-- --min-security legacy", "-- --min-security pake", "--env EXTRA_ARGS=--min-security=none -- --min-security pake",
	} {
		out, err := render(args)
		require.ErrorIs(t, err, addon.ErrNoPassword, args)
		require.NotContains(t, out, "DaemonSet", args)
	}

	for _, args := range []string{
		"--password-secret passwd", "--password-secret passwd -- --min-security pake", "--password-secret passwd -- --min-security none",
		"-- --min-security none", "--env EXTRA_ARGS=--min-security=none", "-- --password-file /weavedb/password",
	} {
		out, err := render(args)
		require.NoError(t, err, args)
		require.Contains(t, out, "DaemonSet", args)
	}

	for _, args := range []string{"--env WEAVE_PASSWORD=literal", "-- --password literal", "--env EXTRA_ARGS=--password=literal"} {
		_, err := render(args)
		require.ErrorIs(t, err, addon.ErrLiteralPassword, args)
	}

	require.NoError(t, checkManifestFlags(addon.Manifest{}, true), "Helm makes the check for a chart")
}

// blackHole is an API server that never responds.
type blackHole struct{}

func (blackHole) RoundTrip(q *http.Request) (*http.Response, error) {
	<-q.Context().Done()
	return nil, q.Context().Err()
}

func TestRestartWithoutAPIServer(t *testing.T) {
	for _, patience := range []time.Duration{memberTimeout, movedTimeout} {
		synctest.Test(t, func(t *testing.T) {
			a, err := addon.New(addon.Config{Node: "n1", Control: "/none", API: &rest.Config{Host: "http://none", Transport: blackHole{}}})
			require.NoError(t, err)

			begin := time.Now()
			require.NoError(t, awaitAnswer(t.Context(), patience, slog.New(slog.DiscardHandler), func(ctx context.Context) error {
				_, err := a.Membership(ctx)
				return err
			}))
			require.InEpsilon(t, patience, time.Since(begin), 0.1)
		})
	}
}
