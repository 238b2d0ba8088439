package overweave

import (
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file states the architecture as rules about imports. The rules cover the files of all operating
// systems and build tags, except for tests. A new package usually needs no new rule.
//
// A list holds patterns, separated by spaces. "x/..." matches x and everything below it, and "!x"
// excludes packages that an earlier pattern has matched. Our own packages are relative to the module, and
// the standard library is below "std".

const (
	module = "github.com/overweave/overweave"

	// public matches the SDK's public packages, apart from their internal directories.
	public = "mesh/... ipam/... dns/... sleeve/... fastdp/... odp/... crypto/..."

	bus    = "mesh/peer mesh/gossip"  // the contract between replicated state and its carrier
	frames = "mesh/peer mesh/overlay" // the contract between the mesh and frame carriers

	curves   = "golang.org/x/crypto github.com/gtank/ristretto255 filippo.io/edwards25519"
	netlink  = "github.com/mdlayher/netlink github.com/mdlayher/genetlink golang.org/x/sys"
	kernel   = netlink + " github.com/vishvananda/netlink github.com/vishvananda/netns github.com/google/nftables github.com/cilium/ebpf golang.org/x/net"
	portmaps = "github.com/huin/goupnp github.com/jackpal/go-nat-pmp"
	btree    = "github.com/tidwall/btree"
	bbolt    = "go.etcd.io/bbolt"
	miekg    = "github.com/miekg/dns"
	gvisor   = "gvisor.dev/gvisor"
	xtext    = "golang.org/x/text"
	xsync    = "golang.org/x/sync" // small, and permitted everywhere
)

// A budget limits everything that an importer of some public packages gets with them, directly or
// indirectly. Internal packages are free, but their imports count.
type budget struct {
	packages string
	ours     string // public packages, besides the package itself
	modules  string // third-party modules
}

// budgets keeps the parts independent and cheap to import. The first match applies.
var budgets = []budget{
	// Plain data, for clients on every operating system.
	{"mesh/peer mesh/metrics fastdp/allow fastdp/node/problem", "", ""},

	// These parts are useful in any network project, without the rest of the SDK.
	{"crypto", "", "golang.org/x/crypto"},
	{"crypto/...", "crypto/...", curves},
	{"odp/...", "odp/...", netlink},

	// Users of a contract must not depend on the mesh, which is only one implementation.
	{"mesh/gossip/... mesh/rpc", bus, btree},
	{"mesh/overlay/overlaytest", frames, "github.com/stretchr/testify"},
	{"mesh/overlay/...", frames, ""},
	{"mesh/keyring", bus + " mesh/rpc crypto/...", btree + " " + curves + " " + xtext},
	{"mesh/...", "mesh mesh/overlay crypto/... " + bus, btree + " golang.org/x/sys " + curves},

	// ipam and dns run over any bus, and know nothing of each other.
	{"ipam/...", bus + " mesh/rpc ipam", btree + " " + bbolt},
	{"dns", bus, btree},
	{"dns/...", "", miekg + " golang.org/x/net golang.org/x/sys " + xtext}, // the server works with any zone

	// The compositions. A station is portable and needs no netlink; a node has no TCP/IP stack.
	{"sleeve/station/...", public + " !fastdp/... !odp/...", strings.Join([]string{btree, bbolt, curves, portmaps, gvisor, xtext, "golang.org/x/net golang.org/x/sys"}, " ")},
	{"fastdp/node/...", public + " !sleeve/station/... !sleeve/port/netstack", strings.Join([]string{btree, bbolt, curves, portmaps, miekg, xtext, kernel}, " ")},

	// Overlays meet the mesh only at the contract. Large dependencies have packages of their own.
	{"sleeve/port/netstack", frames, gvisor},
	{"sleeve/port/...", frames, "golang.org/x/sys"},
	{"sleeve/portmap", "", portmaps},
	{"sleeve/...", frames + " sleeve crypto/...", curves + " golang.org/x/sys"},
	{"fastdp", frames + " odp", kernel},
	{"fastdp/balancer fastdp/flowlog/...", "fastdp/flowlog", kernel}, // they work with every overlay
	{"fastdp/...", frames + " odp sleeve/port fastdp/... !fastdp/node/...", kernel},
}

// A ban forbids some packages to import other packages directly.
type ban struct{ packages, imports, why string }

const (
	daemon = "examples/weaver/..."

	// kernelUsers are the only packages of the daemon that may reach the kernel without the SDK's public
	// API. The core is a user of package node, and must never join this list.
	kernelUsers = `policy/nft
		internal/check internal/cni internal/container internal/docker internal/docker/plugin internal/docker/wait
		internal/status internal/trace internal/weave
		internal/cli internal/clusterstate internal/cninode internal/confine internal/dnsrelay internal/inspect internal/match
		internal/netmanager internal/policygate internal/probe
		internal/feature/diagnostics internal/feature/docker internal/feature/hostdns
		internal/feature/kubernetes internal/feature/podmandns internal/feature/weavenet`
	// nodeextUsers may use the private parts of a node that only Weave Net and Docker's driver need.
	nodeextUsers = "internal/confine internal/core internal/feature/docker internal/feature/weavenet internal/problems"
	// assemblers put the daemon together from its core and its features.
	assemblers = "internal/launch internal/cli daemon"
)

// daemonExcept returns a list that matches all packages of the daemon but the named packages.
func daemonExcept(names string) string {
	return daemon + " !examples/weaver/" + strings.Join(strings.Fields(names), " !examples/weaver/")
}

var bans = []ban{
	{"...", "std/C", "everything builds without cgo"},
	{public + " internal/... !internal/bench/...", "examples/...", "the SDK does not depend on its users"},
	{public, "internal/lab/...", "the lab downloads and runs programs, and serves only our own tests"},

	{"internal/engine/... internal/link/...", "fastdp/internal/host/... internal/compose/... " + public + " !mesh/peer !fastdp/allow", "these small tools are below all parts"},
	{"fastdp/internal/host/... !fastdp/internal/host/wiring !fastdp/internal/host", "internal/compose/... " + public + " !fastdp/allow", "these packages know only the kernel"},
	{"internal/rig/weavetest", "internal/... " + public, "it checks our files as Weave Net would, without our code"},

	{"mesh/internal/... !mesh/internal/simcluster", "mesh", "the router's parts do not know the router"},
	{"mesh/overlay/internal/...", "mesh/overlay", "the switch's parts do not know the switch"},
	{"ipam/internal/...", "ipam", "the allocator's parts do not know the allocator"},
	{"sleeve/internal/v1 fastdp/internal/v1", "sleeve/internal/v2 fastdp/internal/v2", "each link protocol stands alone"},
	{"sleeve/internal/v2 fastdp/internal/v2 fastdp/internal/driver", "sleeve/internal/v1 fastdp/internal/v1", "Weave Net's protocols stay removable"},
	{
		`mesh/internal/topology mesh/internal/identity mesh/internal/detector mesh/internal/plumtree mesh/gossip/internal/replica
		ipam/internal/... !ipam/internal/vectortest fastdp/internal/translate fastdp/internal/flowtable fastdp/internal/v1 fastdp/internal/v2
		fastdp/internal/echo fastdp/internal/retain
		sleeve/internal/fq sleeve/internal/packet internal/packet/ippacket fastdp/allow/acl`,
		"std/os std/syscall golang.org/x/sys/... fastdp/internal/host/...", "protocol logic does no I/O, so that it can be simulated",
	},

	{daemonExcept(assemblers), "examples/weaver/internal/feature/...", "features plug into the core through hooks"},
	{daemonExcept(kernelUsers), "fastdp/internal/host/...", "it is not in kernelUsers; use the SDK's public API"},
	{daemonExcept(nodeextUsers), "fastdp/node/nodeext", "it is not in nodeextUsers; use the SDK's public API"},
}

// matches reports whether a list of patterns matches a package.
func matches(list, pkg string) (ok bool) {
	for pattern := range strings.FieldsSeq(list) {
		pattern, negated := strings.CutPrefix(pattern, "!")
		if dir, wild := strings.CutSuffix(pattern, "..."); pattern == pkg || wild && strings.HasPrefix(pkg+"/", dir) {
			ok = !negated
		}
	}
	return ok
}

func isPublic(pkg string) bool {
	return matches(public, pkg) && !slices.Contains(strings.Split(pkg, "/"), "internal")
}

func hasDomain(pkg string) bool {
	first, _, _ := strings.Cut(pkg, "/")
	return strings.Contains(first, ".")
}

// permits reports whether a budget allows a dependency.
func (b budget) permits(dependency string) bool {
	if hasDomain(dependency) {
		return slices.ContainsFunc(strings.Fields(b.modules+" "+xsync), func(m string) bool { return matches(m+"/...", dependency) })
	}
	return !isPublic(dependency) || matches(b.ours, dependency)
}

// A graph maps each of our packages to its direct imports.
type graph map[string][]string

// violations returns a message for each breach of the budgets and bans.
func (g graph) violations() (list []string) {
	for _, pkg := range slices.Sorted(maps.Keys(g)) {
		for _, b := range bans {
			for _, imported := range g[pkg] {
				if matches(b.packages, pkg) && matches(b.imports, imported) {
					list = append(list, pkg+" must not import "+imported+": "+b.why)
				}
			}
		}
		if isPublic(pkg) {
			i := slices.IndexFunc(budgets, func(b budget) bool { return matches(b.packages, pkg) })
			list = append(list, g.overBudget(budgets[i], []string{pkg}, map[string]bool{})...)
		}
	}
	return list
}

// overBudget follows the imports of the last package in chain, and returns the chains that lead to a
// dependency outside the budget.
func (g graph) overBudget(b budget, chain []string, visited map[string]bool) (list []string) {
	for _, imported := range g[chain[len(chain)-1]] {
		if visited[imported] {
			continue
		}
		visited[imported] = true
		if longer := append(slices.Clone(chain), imported); b.permits(imported) {
			list = append(list, g.overBudget(b, longer, visited)...)
		} else {
			list = append(list, "outside the budget: "+strings.Join(longer, " -> "))
		}
	}
	return list
}

// readGraph parses the imports of all modules in the workspace.
func readGraph(t *testing.T) graph {
	g := graph{}
	require.NoError(t, filepath.WalkDir(".", func(file string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && file != "." && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go"):
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		pkg := filepath.ToSlash(filepath.Dir(file))
		imports := g[pkg]
		for _, spec := range f.Imports {
			imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
			if !hasDomain(imported) {
				imported = "std/" + imported // the standard library has a directory crypto too
			}
			imports = append(imports, strings.TrimPrefix(imported, module+"/"))
		}
		slices.Sort(imports)
		g[pkg] = slices.Compact(imports)
		return nil
	}))
	return g
}

func TestImports(t *testing.T) {
	for _, v := range readGraph(t).violations() {
		t.Error(v)
	}
}

// TestRulesAreCurrent fails if a rule names a package that does not exist, or an exception that is unused.
func TestRulesAreCurrent(t *testing.T) {
	g := readGraph(t)
	var lists []string
	for _, b := range budgets {
		lists = append(lists, b.packages, b.ours)
	}
	for _, b := range bans {
		lists = append(lists, b.packages)
	}
	packages := slices.Collect(maps.Keys(g))
	for pattern := range strings.FieldsSeq(strings.ReplaceAll(strings.Join(lists, " "), "!", "")) {
		if !slices.ContainsFunc(packages, func(pkg string) bool { return matches(pattern, pkg) }) {
			t.Errorf("%s matches no package", pattern)
		}
	}
	for users, private := range map[string]string{kernelUsers: "fastdp/internal/host/...", nodeextUsers: "fastdp/node/nodeext"} {
		for user := range strings.FieldsSeq(users) {
			if !slices.ContainsFunc(g["examples/weaver/"+user], func(pkg string) bool { return matches(private, pkg) }) {
				t.Errorf("%s no longer imports %s; remove it from the list", user, private)
			}
		}
	}
}

// TestRulesRefuse adds one import at a time to the real graph.
func TestRulesRefuse(t *testing.T) {
	real := readGraph(t)
	for _, c := range []struct{ pkg, imported, want string }{
		{"ipam", "mesh", "ipam -> mesh"},
		{"ipam/internal/ring", "dns", "ipam/internal/ring -> dns"},
		{"internal/base/backoff", "github.com/miekg/dns", "internal/base/backoff -> github.com/miekg/dns"},
		{"mesh", "internal/kernel/device", "-> github.com/vishvananda/netlink"},
		{"sleeve/station", "fastdp/allow", "sleeve/station -> fastdp/allow"},
		{"internal/compose", "sleeve/port/netstack", "fastdp/node -> "},
		{"crypto/newcomer", "example.org/pad", "crypto/newcomer -> example.org/pad"},
		{"crypto", "std/C", "without cgo"},
		{"ipam/internal/ring", "std/os", "no I/O"},
		{"examples/weaver/internal/core", "examples/weaver/internal/feature/docker", "through hooks"},
		{"examples/weaver/internal/core", "internal/kernel/device", "not in kernelUsers"},
		{"examples/weaver/internal/cni", "fastdp/node/nodeext", "not in nodeextUsers"},
	} {
		g := maps.Clone(real)
		g[c.pkg] = append(slices.Clone(g[c.pkg]), c.imported)
		require.Contains(t, strings.Join(g.violations(), "\n"), c.want)
	}
}

// TestSDKRequirements keeps the daemon's dependencies out of the SDK's go.mod. Every requirement there,
// even one that only a test needs, becomes a minimum version in the projects that import the SDK.
func TestSDKRequirements(t *testing.T) {
	mod, err := os.ReadFile("go.mod")
	require.NoError(t, err)
	for _, unwanted := range []string{
		"k8s.io/", "github.com/moby/", "github.com/docker/", "github.com/prometheus/", "github.com/spf13/",
		"github.com/containernetworking/", "github.com/chromedp/", "github.com/hashicorp/", "golang.zx2c4.com/", "honnef.co/", module + "/",
	} {
		require.NotContains(t, string(mod), unwanted)
	}
}
