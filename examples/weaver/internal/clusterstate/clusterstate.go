// Package clusterstate ties the state of a Kubernetes node to one cluster.
//
// Machines move between clusters, and "kubeadm reset" leaves the daemon's files and devices behind. With
// that state, the node would bring its old address ring and its old neighbours into the new cluster.
package clusterstate

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/mesh/peer"
)

// maxRecord is the size limit of the record's file. It allows for ten times the nodes that Kubernetes supports.
const maxRecord = 1 << 20

// A Record holds the facts that the API server gave at an earlier start, so that a node can start
// without the server. It has its own file.
type Record struct {
	// Cluster is the cluster's ID. It is empty if the state has no record, like the state of Weave Net.
	Cluster string `json:"cluster"`
	// Authority is a hash of the API server's CA certificates.
	Authority string `json:"authority,omitempty"`
	Leaf      bool   `json:"leaf,omitempty"`
	// Former lists the peers of the ring that was last set aside.
	Former []peer.Name `json:"former,omitempty"`
}

// Save stores the record with the daemon's files.
func (r Record) Save(c launch.Config) error {
	path, err := c.Files().File(launch.ClusterFile)
	if err != nil {
		return err
	}

	text, _ := json.Marshal(r) // it holds only strings and names
	return atomicfile.Write(path, append(text, '\n'), 0o600)
}

// loadRecord returns the zero Record if there is no file.
func loadRecord(c launch.Config) (r Record, err error) {
	path := c.Files().Path(launch.ClusterFile)
	text, err := textfile.ReadRegular(path, maxRecord)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return Record{}, fmt.Errorf("read %s: %w", path, err)
	}
	return r, nil
}

// State is what earlier runs have left on a node.
type State struct {
	Record
	// Peer is the name under which the daemon would start. It is zero on a new node.
	Peer peer.Name
	// Owners maps the peers that own ranges in the stored address ring to their nicknames.
	Owners map[peer.Name]string
	// Range is the address range of the stored ring. It is invalid if there is no ring.
	Range netip.Prefix
}

// Load reads the state of a stopped daemon. weaveNet is the path of Weave Net's data file. A part that
// cannot be read is left out, because the daemon reports damaged files with better advice.
func Load(c launch.Config, weaveNet string) (s State) {
	var err error
	if s.Record, err = loadRecord(c); err != nil {
		c.Log.Warn("record of the cluster ignored", "err", err)
	}

	s.loadRing(c, weaveNet)
	if s.Peer == 0 {
		s.Peer = bridgePeer(c.Bridge)
	}
	return s
}

// IsForeign reports whether there is evidence that the state belongs to another cluster than m.
func (s State) IsForeign(m addon.Membership, hasPods bool) bool {
	// The register outranks the record. A cluster that is restored from a backup of its objects has a
	// new ID, and a node may have moved while it ran Weave Net, which keeps no record.
	if m.Cluster == "" || slices.Contains(m.Peers, s.Peer) {
		return false
	}
	if s.Cluster != "" {
		return s.Cluster != m.Cluster
	}

	// A bridge without a ring is weak evidence, and running pods outweigh it.
	if len(s.Owners) == 0 {
		return s.Peer != 0 && len(m.Peers) > 0 && !hasPods
	}

	// After a reinstallation, the register lacks this node too, but the cluster has other peers of the ring.
	others := 0
	for name, nickname := range s.Owners {
		if name == s.Peer {
			continue
		}
		if slices.Contains(m.Peers, name) || slices.Contains(m.Nodes, nickname) {
			return false
		}
		others++
	}
	return others > 0 || len(m.Peers) > 0
}

// SetAside makes the node a new node. It removes the daemon's devices and rules, moves its files into a
// new directory, and returns that directory. The caller must ensure that no pods are running.
func (s *State) SetAside(c launch.Config, weaveNet string) (dir string, err error) {
	if err := launch.Reset(c); err != nil {
		return "", err
	}

	// The record comes last, so that the next start completes an interrupted move.
	record := c.Files().Path(launch.ClusterFile)
	paths := slices.DeleteFunc(launch.StatePaths(c), func(path string) bool { return path == record })
	paths = append(paths, weaveNet, record)

	if dir, err = moveFiles(paths, c.Files().Path("other-cluster-")); err != nil {
		return "", err
	}

	*s = State{Record: Record{Former: slices.Sorted(maps.Keys(s.Owners))}}
	return dir, nil
}

// moveFiles moves those of the files that exist into a new directory, whose path begins with prefix.
func moveFiles(paths []string, prefix string) (dir string, err error) {
	if dir, err = os.MkdirTemp(filepath.Dir(prefix), filepath.Base(prefix)); err != nil {
		return "", err
	}

	for _, path := range paths {
		err := os.Rename(path, filepath.Join(dir, filepath.Base(path)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
	}
	return dir, nil
}
