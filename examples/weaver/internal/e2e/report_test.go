package e2e

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// archived writes an archive for a bug report, and returns its files.
func archived(t *testing.T, h *demo.Host, flags ...string) map[string]string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "report.tar.gz")
	out, errs, code := weaver(t, h, append([]string{"report", "--archive", "-o", name}, flags...)...)
	require.Zero(t, code, errs)
	require.Equal(t, name+"\n", out)
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	zip, err := gzip.NewReader(bytes.NewReader(data))
	require.NoError(t, err)
	files := map[string]string{}
	for archive := tar.NewReader(zip); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		require.NoError(t, err)
		text, err := io.ReadAll(archive)
		require.NoError(t, err)
		files[header.Name] = string(text)
	}
}

// TestArchive writes archives of one host and of all hosts, with their addresses and without.
func TestArchive(t *testing.T) {
	t.Parallel()
	labtest.Require(t)
	const password = "tell nobody"
	ctx, c := newCluster(t, password, "--mode", "bridge")
	for _, h := range c.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	require.NoError(t, c.Hosts[0].Reach(ctx, c.Hosts[1].Address.Addr()))
	own := archived(t, c.Hosts[0])
	require.Len(t, own, 5)
	require.Contains(t, own["host1/events.jsonl"], "c1 is attached")
	require.Contains(t, own["host1/log.txt"], "attachment=c1")
	require.Contains(t, own["host1/network.txt"], "$ uname -a")
	require.Contains(t, own["host1/report.json"], "10.99.0.2")

	all := archived(t, c.Hosts[0], "--all-hosts", "--anonymize")
	require.Len(t, all, 10)
	addresses := regexp.MustCompile(`\b10\.(99|3\d|4\d)\.\d+\.\d+`)
	for name, text := range all {
		require.NotContains(t, text, password, name)
		require.Empty(t, addresses.FindAllString(text, 3), name)
	}
	var reports [2]api.Report
	for i, folder := range []string{"host1", "host2 2"} {
		require.NoError(t, json.Unmarshal([]byte(all[folder+"/report.json"]), &reports[i]), "it can be read")
	}
	require.Equal(t, reports[0].Router.Name, reports[1].Router.Connections[0].Name, "the same replacement everywhere")
	require.NotEqual(t, c.Hosts[0].Peer, reports[0].Router.Name)
}
