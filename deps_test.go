package overweave

import (
	"go/ast"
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
// A list holds patterns, separated by spaces. "x/..." matches x and everything below it, "*x" matches the
// packages whose names end in x, and "!x" excludes packages that an earlier pattern has matched. Our own
// packages are relative to the module, and the standard library is below "std".

const (
	module = "github.com/overweave/overweave"

	// public matches the SDK's public packages, apart from their internal directories.
	public = "mesh/... ipam/... dns/... sleeve/... fastdp/... odp/... crypto/..."

	// ground matches the tools that know nothing about overlays.
	ground = "internal/base/... internal/packet/... internal/kernel/..."

	bus    = "mesh/peer mesh/gossip"  // the contract between replicated state and its carrier
	frames = "mesh/peer mesh/overlay" // the contract between the mesh and frame carriers

	// switching is the user-space switch, whose decisions the kernel overlay executes too.
	switching = frames + " mesh/vswitch mesh/presence"

	// plane is a router with a data plane in user space.
	plane = "mesh mesh/dataplane mesh/record mesh/overlay/tcp sleeve crypto/... " + bus + " " + switching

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
	{"mesh/peer mesh/record mesh/metrics fastdp/allow fastdp/hostnet/traffic fastdp/node/problem", "", ""},
	{"mesh/presence", "mesh/peer", ""},
	{"mesh/record/recordtest", "mesh/record", ""},
	{"fastdp/allow/acl", "fastdp/allow", ""},
	{"fastdp/snapshot", frames + " odp", netlink},

	// These parts are useful in any network project, without the rest of the SDK.
	{"crypto", "", "golang.org/x/crypto"},
	{"crypto/...", "crypto/...", curves},
	{"odp/...", "odp/...", netlink},

	// Users of a contract must not depend on the mesh, which is only one implementation.
	{"mesh/gossip/... mesh/rpc", bus, btree},
	{"mesh/overlay/overlaytest", frames, "github.com/stretchr/testify"},
	{"mesh/overlay/...", frames, ""},
	{"mesh/vswitch", switching, ""},
	{"mesh/dataplane", plane, btree + " golang.org/x/sys " + curves},
	{"mesh/keyring", bus + " mesh/record mesh/rpc crypto/...", btree + " " + curves + " " + xtext},
	{"mesh/state", bus + " mesh/presence mesh/record mesh/rpc ipam dns fastdp/handover", btree + " " + bbolt + " golang.org/x/sys"},
	{"mesh/...", "mesh mesh/record crypto/... " + bus + " " + switching, btree + " golang.org/x/sys " + curves},

	// ipam and dns run over any bus, and know nothing of each other.
	{"ipam/...", bus + " mesh/presence mesh/record mesh/rpc ipam", btree + " " + bbolt},
	{"dns", bus + " mesh/presence", btree},
	{"dns/...", "dns/screen", miekg + " golang.org/x/net golang.org/x/sys " + xtext}, // the server works with any zone

	// The compositions. A station is portable and needs no netlink; a node has no TCP/IP stack.
	{"sleeve/station/...", public + " !fastdp/... !odp/...", strings.Join([]string{btree, bbolt, curves, portmaps, gvisor, xtext, "golang.org/x/net golang.org/x/sys"}, " ")},
	{"fastdp/node/...", public + " !sleeve/station/... !sleeve/port/netstack", strings.Join([]string{btree, bbolt, curves, portmaps, miekg, xtext, kernel}, " ")},

	// Overlays meet the mesh only at the contract. Large dependencies have packages of their own.
	{"sleeve/port/netstack", frames, gvisor},
	{"sleeve/port/...", frames, "golang.org/x/sys"},
	{"sleeve/portmap", "", portmaps},
	{"sleeve/...", frames + " sleeve crypto/...", curves + " golang.org/x/sys"},
	{"fastdp/tunnels", plane + " mesh/record odp sleeve/port fastdp/... !fastdp/node/...", strings.Join([]string{btree, curves, kernel}, " ")},
	{"fastdp/handover", "", "golang.org/x/sys"},
	{"fastdp", switching + " odp fastdp/handover fastdp/snapshot", kernel},
	{"fastdp/balancer fastdp/flowlog/...", frames + " odp fastdp/flowlog fastdp/snapshot", kernel}, // they work with every overlay
	{"fastdp/hostnet/hostnettest", switching + " mesh/record odp/... sleeve/port fastdp/... !fastdp/node/...", kernel},
	{"fastdp/...", switching + " mesh/record odp sleeve/port fastdp/... !fastdp/node/...", kernel},
}

// A ban forbids some packages to import other packages directly.
type ban struct{ packages, imports, why string }

const (
	daemon = "examples/weaver/..."

	// assemblers put the daemon together from its core and its features.
	assemblers = "examples/weaver/internal/launch examples/weaver/internal/cli examples/weaver/daemon"
)

// except turns a list into patterns that exclude its packages.
func except(list string) string { return " !" + strings.Join(strings.Fields(list), " !") }

var bans = []ban{
	{"...", "std/C", "everything builds without cgo"},
	{public + " internal/... !internal/bench/...", "examples/...", "the SDK does not depend on its users"},
	{public, "internal/lab/...", "the lab downloads and runs programs, and serves only our own tests"},

	{ground, public + " internal/..." + except(ground+" mesh/peer crypto internal/lab/..."), "the ground floor knows nothing about overlays"},
	{ground + " !*test", "internal/lab/...", "only test helpers use the lab"},
	{"internal/link/...", public + " internal/kernel/... internal/compose/..." + except(frames), "all overlays share these packages"},
	{"mesh/overlay/... sleeve/... !sleeve/station/...", "mesh/vswitch/...", "an overlay needs only the contract"},
	{"ipam/... dns/... mesh/gossip/...", "internal/link/...", "replicated state knows nothing about links"},
	{"fastdp/internal/host/... !fastdp/internal/host !fastdp/internal/host/wiring", public + except("fastdp/internal/host/... fastdp/allow/... fastdp/hostnet/traffic"), "these packages know only the kernel"},
	{"internal/rig/weavetest", "internal/... " + public, "it checks our files as Weave Net would, without our code"},

	{"mesh/internal/... !mesh/internal/simcluster", "mesh", "the router's parts do not know the router"},
	{"mesh/vswitch/internal/...", "mesh/vswitch", "the switch's parts do not know the switch"},
	{"ipam/internal/...", "ipam", "the allocator's parts do not know the allocator"},
	{"sleeve/internal/v1 fastdp/internal/v1", "sleeve/internal/v2 fastdp/internal/v2", "each link protocol stands alone"},
	{"sleeve/internal/v2 fastdp/internal/v2 fastdp/internal/driver", "sleeve/internal/v1 fastdp/internal/v1", "Weave Net's protocols stay removable"},
	{
		`mesh/internal/topology mesh/internal/identity mesh/internal/detector mesh/internal/plumtree mesh/gossip/internal/replica
		ipam/internal/... !ipam/internal/vectortest ipam/network/internal/standby
		fastdp/internal/translate fastdp/internal/flowtable fastdp/internal/v1 fastdp/internal/v2
		fastdp/internal/echo fastdp/internal/retain
		sleeve/internal/fq sleeve/internal/packet internal/packet/ippacket fastdp/allow/acl`,
		"std/os std/syscall golang.org/x/sys/... internal/kernel/... fastdp/internal/host/...", "protocol logic does no I/O, so that it can be simulated",
	},

	{daemon + except(assemblers), "examples/weaver/internal/feature/...", "features plug into the core through hooks"},
	{daemon, "internal/..." + except(ground+" internal/format/... internal/lab/..."), "a fork can copy only the plain tools; give the SDK a public way"},
}

// matches reports whether a list of patterns matches a package.
func matches(list, pkg string) (ok bool) {
	for pattern := range strings.FieldsSeq(list) {
		pattern, negated := strings.CutPrefix(pattern, "!")
		if matchesPattern(pattern, pkg) {
			ok = !negated
		}
	}
	return ok
}

func matchesPattern(pattern, pkg string) bool {
	if dir, found := strings.CutSuffix(pattern, "..."); found {
		return strings.HasPrefix(pkg+"/", dir)
	}
	if ending, found := strings.CutPrefix(pattern, "*"); found {
		return strings.HasSuffix(pkg, ending)
	}
	return pattern == pkg
}

func isInternal(pkg string) bool { return slices.Contains(strings.Split(pkg, "/"), "internal") }

func isPublic(pkg string) bool { return matches(public, pkg) && !isInternal(pkg) }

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

// sourceFiles maps each Go file in the workspace to its package. It omits tests.
func sourceFiles(t *testing.T) map[string]string {
	packages := map[string]string{}
	require.NoError(t, filepath.WalkDir(".", func(file string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && file != "." && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go"):
			packages[file] = filepath.ToSlash(filepath.Dir(file))
		}
		return nil
	}))
	return packages
}

// importPath returns the path of an import in the form that the rules use.
func importPath(spec *ast.ImportSpec) string {
	imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
	if !hasDomain(imported) {
		return "std/" + imported // the standard library has a directory crypto too
	}
	return strings.TrimPrefix(imported, module+"/")
}

// readGraph parses the imports of all modules in the workspace.
func readGraph(t *testing.T) graph {
	g := graph{}
	for file, pkg := range sourceFiles(t) {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		require.NoError(t, err)

		imports := g[pkg]
		for _, spec := range f.Imports {
			imports = append(imports, importPath(spec))
		}
		slices.Sort(imports)
		g[pkg] = slices.Compact(imports)
	}
	return g
}

func TestImports(t *testing.T) {
	for _, v := range readGraph(t).violations() {
		t.Error(v)
	}
}

// TestRulesAreCurrent fails if a rule names a package that does not exist.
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
		{"internal/kernel/device", "mesh/overlay", "ground floor"},
		{"internal/packet/ether", "internal/link/paths", "ground floor"},
		{"internal/base/chans", "internal/lab", "only test helpers"},
		{"mesh/overlay/tcp", "mesh/vswitch", "only the contract"},
		{"sleeve/internal/v2", "mesh/vswitch", "only the contract"},
		{"ipam/network", "internal/link/paths", "nothing about links"},
		{"examples/weaver/internal/check", "internal/compose", "public way"},
		{"examples/weaver/internal/cni", "internal/link/paths", "public way"},
	} {
		g := maps.Clone(real)
		g[c.pkg] = append(slices.Clone(g[c.pkg]), c.imported)
		require.Contains(t, strings.Join(g.violations(), "\n"), c.want)
	}
}

// TestClientStaysLight keeps the kernel's packet filters out of the programs that only talk to a daemon.
func TestClientStaysLight(t *testing.T) {
	light := budget{ours: public + " !fastdp !fastdp/node !fastdp/hostnet", modules: strings.Join([]string{btree, bbolt, curves, portmaps, miekg, xtext, netlink, "golang.org/x/net"}, " ")}
	require.Empty(t, readGraph(t).overBudget(light, []string{"examples/weaver/api"}, map[string]bool{}))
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
