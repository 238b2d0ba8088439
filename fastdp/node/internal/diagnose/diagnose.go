// Package diagnose derives problems from the status of a host's engines. A node applies it to its own status.
package diagnose

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/portmap"
)

// A Snapshot is the state of a host. The status of an engine is nil if the host does not use that engine.
type Snapshot struct {
	Mesh        mesh.Status // see NeedsTopology
	PortMapping *portmap.Status
	Datapath    *snapshot.Datapath
	Encryption  *snapshot.Encryption
	IPAM        *ipam.Status
	IPAM6       *ipam.BlockStatus
	Networks    *network.Status
	Workloads   []Workload

	// Member looks up a peer, which Mesh need not list.
	Member func(peer.Name) (gossip.Member, bool)

	Faults           []string           // repairs that are failing
	Firewall         []firewall.Trouble // obstacles that affect workloads
	FirewallWarnings []firewall.Trouble // obstacles that may affect workloads
	AddressTrouble   string             // why the host has no address on the overlay
	DiskTrouble      string             // why the host's files cannot be written
	IPv6Off          string             // why IPv6 is not used although it is configured

	subnets *index.Prefixes // of Networks; networkOf builds the index on its first call
}

// A Workload is an interface on the overlay.
type Workload struct {
	Name      string // by which the operator knows it
	Network   string // empty in the default network
	Addresses []netip.Prefix
	Missing   bool // its namespace exists, but the interface does not
	// DefaultSubnet is the default subnet under which it was attached, or zero if that is the current default subnet.
	DefaultSubnet netip.Prefix
}

// Problems returns the problems of a host, except for conflicts between two owners and problems with routes.
func (s *Snapshot) Problems() []problem.Problem {
	return slices.Concat(s.peers(), s.host(), s.addresses(), networkProblems(s.Networks), s.sharedSubnets())
}

// IsStarting reports whether a problem only says that an engine has not been run. That is a mistake in a program
// that composes the engines, but a node runs all of them, in goroutines that may start after Join has returned.
func IsStarting(p problem.Problem) bool {
	return strings.Contains(p.Text, lifecycle.ErrNotRun.Error())
}

func (s *Snapshot) host() []problem.Problem {
	list := slices.Concat(
		problem.RepairFailed.NewEach(s.Faults...),
		ofFirewall(problem.FirewallBlocks, s.Firewall),
		ofFirewall(problem.FirewallMayBlock, s.FirewallWarnings),
	)
	for _, w := range s.Workloads {
		if w.Missing {
			list = append(list, problem.InterfaceMissing.New(w.Name, "the interface of %s is missing", w.Name))
		}
	}
	if d := s.Datapath; d != nil && d.Problem != "" { // without one, a datapath that does not run is still being set up
		list = append(list, problem.DatapathFailed.New("", "datapath: %s", d.Problem))
	}
	if s.Encryption != nil {
		list = append(list, problem.EncryptionFailed.NewEach(s.Encryption.Error)...)
	}
	return list
}

func ofFirewall(code problem.Code, troubles []firewall.Trouble) (list []problem.Problem) {
	for _, t := range troubles {
		list = append(list, code.New(string(t.Subject), "%s", t.Text))
	}
	return list
}
