//go:build kubernetes

package addon_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// TestNodesChartNeedsPassword renders the chart of a release, which names no Secret. It then upgrades an
// installation of the last release that has no password.
func TestNodesChartNeedsPassword(t *testing.T) {
	r := newRig(t)
	if !toolbox.Helm().Installed() {
		labtest.RequirePath(t, toolbox.Helm())
	}
	c := r.cluster()
	c.kubectl("", "delete", "daemonset,serviceaccount,role,rolebinding,clusterrole,clusterrolebinding", "-A", "-l", "name=weave-net")

	chartOf := func(weaver string) string {
		archive, err := exec.CommandContext(t.Context(), weaver, "cluster", "manifest", "--helm-chart").Output()
		require.NoError(t, err)

		path := filepath.Join(t.TempDir(), "weaver.tgz")
		require.NoError(t, os.WriteFile(path, archive, 0o644))
		return path
	}
	chart := chartOf(r.weaver)

	const (
		secret = "--set=passwordSecret=weave-passwd"
		open   = "--set=args={--min-security=none}"
		closed = "--set-json=args=[]"
	)
	helm := func(refusal, verb, chart string, flags ...string) {
		t.Helper()
		_, err := c.Helm(t.Context(), append([]string{verb, "weaver", chart, "--namespace=kube-system"}, flags...)...)
		if refusal == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, refusal)
		}
	}

	const noPassword = "kubectl create secret generic"
	helm(noPassword, "template", chart)
	helm(noPassword, "template", chart, "--set=env.WEAVE_PASSWORD=")
	helm(noPassword, "install", chart)
	helm("store it in a Secret", "template", chart, "--set=env.WEAVE_PASSWORD=literal")
	helm("store it in a Secret", "template", chart, "--set=args={--password,literal}")
	helm("", "template", chart, secret)
	helm("", "template", chart, open)
	helm("", "template", chart, "--set=env.EXTRA_ARGS=--min-security none")

	helm("", "install", chartOf(r.released()))
	helm(noPassword, "upgrade", chart, "--reuse-values")
	helm("adding a password in one step", "upgrade", chart, "--reuse-values", secret)
	helm("", "upgrade", chart, "--reuse-values", secret, open)
	helm("", "upgrade", chart, "--reuse-values", closed)

	helm("removing the password in one step", "upgrade", chart, "--reset-values")
	helm("removing the password in one step", "upgrade", chart, open)
	helm("", "upgrade", chart, secret, open)
	helm("", "upgrade", chart, open)
}
