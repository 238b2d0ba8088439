package oldstate

import (
	"archive/zip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/backupfile"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

var update = flag.Bool("update", false, "write the descriptions that are missing in testdata")

// upgradeDay is later than all samples. The clock of synctest starts in 2000.
var upgradeDay = time.Date(2035, 1, 1, 0, 0, 0, 0, time.UTC)

// peerOf gives each host the peer that it had. A host with other peers would discard its address book.
var peerOf = map[string]string{"h1": "10.98.0.2", "h2": "10.98.0.1"}

func TestStateOfEveryRelease(t *testing.T) {
	// Reading the list, and not the directory, makes a release without a sample fail.
	releases, err := os.ReadFile("../../../../internal/lab/toolbox/releases.txt")
	require.NoError(t, err)

	for line := range strings.Lines(string(releases)) {
		release, _, _ := strings.Cut(line, " ")
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testRelease(t, release) })
		})
	}
}

func testRelease(t *testing.T, release string) {
	time.Sleep(time.Until(upgradeDay))
	s := unpack(t, release)

	// The hosts cannot reach each other, so everything that they know comes from their files. The second
	// start reads the files that this version has left.
	for range 2 {
		var text strings.Builder
		for _, host := range []string{"h1", "h2"} {
			n := s.start(host)
			fmt.Fprintf(&text, "# %s\n%s", host, s.describe(release, host, n))
		}
		requireDescription(t, release, text.String())
	}

	h1, h2 := s.start("h1"), s.start("h2")
	require.NoError(t, h1.Connect(false, "h2"))
	time.Sleep(10 * time.Second)

	s.requireSameExport(h1)
	s.requireUsable(map[string]*node.Node{"h1": h1, "h2": h2})
}

// A sample is an unpacked archive, with simulated hosts that have booted since the release ran on them.
type sample struct {
	t     *testing.T
	dir   string
	hosts *nodetest.Network
}

func unpack(t *testing.T, release string) sample {
	archive, err := zip.OpenReader(filepath.Join("testdata", release+".zip"))
	require.NoError(t, err)
	defer archive.Close()

	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, archive))
	return sample{t: t, dir: dir, hosts: nodetest.NewNetwork(t, time.Millisecond)}
}

// start runs a node on a host's files.
func (s sample) start(host string) *node.Node {
	dir := filepath.Join(s.dir, host)
	_, err := os.Stat(filepath.Join(dir, nodeext.Allocations6File))
	hadIPv6 := err == nil

	n, err := s.hosts.Host(host).Join(s.t.Context(), node.Config{
		Dir:      dir,
		Password: "secret",
		Peers:    []string{peerOf[host]},
		IPv6:     hadIPv6,

		// The containers are gone. Their records must outlast the test.
		Tune: func(s *node.Settings) { s.Grace = time.Hour },
	})
	require.NoError(s.t, err)

	time.Sleep(time.Second)
	return n
}

// requireDescription compares text with the release's file. -update never overwrites such a file, because a
// difference usually means that data was lost.
func requireDescription(t *testing.T, release, text string) {
	path := filepath.Join("testdata", release+".txt")
	want, err := os.ReadFile(path)
	if *update && errors.Is(err, fs.ErrNotExist) {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
		return
	}

	require.NoError(t, err)
	require.Equal(t, string(want), text)
}

// requireSameExport checks that the release's backup, if it could make backups, says the same as a new export.
func (s sample) requireSameExport(n *node.Node) {
	text, err := os.ReadFile(filepath.Join(s.dir, "cluster.yaml"))
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	require.NoError(s.t, err)
	file, err := backupfile.Parse(text)
	require.NoError(s.t, err)

	exported, err := n.Export(s.t.Context())
	require.NoError(s.t, err)
	require.Equal(s.t, exported, file.Cluster)
}

// requireUsable starts all workloads again. They must get their addresses and access rules back, and a new
// container on each host must get another address.
func (s sample) requireUsable(nodes map[string]*node.Node) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	defer cancel()

	attach := func(host string, r node.Request) node.Workload {
		if !r.TAP {
			r.NetNS = strings.ReplaceAll(r.ID, "/", "-")
			s.hosts.Host(host).AddNetNS(r.NetNS)
		}
		w, err := nodes[host].Attach(ctx, r)
		require.NoError(s.t, err, r.ID)
		return w
	}

	used := map[netip.Prefix]bool{}
	for host, n := range nodes {
		for _, stored := range n.Workloads() {
			r := node.Request{ID: stored.ID, TAP: stored.TAP, Network: stored.Network}
			if stored.Network == "" {
				r.Subnet = stored.Addresses[0].Masked() // some are not in the default subnet
			}

			w := attach(host, r)
			require.Subset(s.t, w.Addresses, stored.Addresses, w.ID)
			require.Equal(s.t, stored.AllowFrom, w.AllowFrom, w.ID)
			require.Equal(s.t, stored.AllowTo, w.AllowTo, w.ID)
			used[w.Addresses[0]] = true
		}
	}

	for host := range nodes {
		addr := attach(host, node.Request{ID: "new"}).Addresses[0]
		require.NotContains(s.t, used, addr)
		used[addr] = true
	}
}
