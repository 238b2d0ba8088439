package apitest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/flowlog/ipfix"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/rpc"
	"github.com/overweave/overweave/mesh/state"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/port"
	"github.com/overweave/overweave/sleeve/portmap"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// failure returns the error of a constructor's results.
func failure[T any](_ T, err error) error { return err }

// refused are the constructors that need something: what they are called with is zero.
var refused = map[string]struct {
	call func() error
	want string
}{
	"crypto.NewKeyPair":      {func() error { return failure(crypto.NewKeyPair(nil)) }, "crypto: key pair: "},
	"dnsserver.New":          {func() error { return failure(dnsserver.New(dnsserver.Config{})) }, "dnsserver: sockets and zone are required"},
	"dnsserver.Listen":       {func() error { return failure(dnsserver.Listen("")) }, "dnsserver: listen: missing address"},
	"dnsserver.ListenAhead":  {func() error { return failure(dnsserver.ListenAhead("")) }, "dnsserver: listen: missing address"},
	"fastdp.New":             {func() error { return failure(fastdp.New(fastdp.Config{})) }, "fastdp: Config.Self is required"},
	"flowlog.New":            {func() error { return failure(flowlog.New(flowlog.Config{})) }, "flowlog: Config.Bridge is required"},
	"ipfix.New":              {func() error { return failure(ipfix.New(ipfix.Config{})) }, "ipfix: Config.Writer is required"},
	"gossip.NewMap":          {func() error { return failure(gossip.NewMap(gossip.MapConfig{})) }, "gossip: MapConfig.Bus is required"},
	"gossip.NewState":        {func() error { return failure(gossip.NewState(nil, "", gossip.Set(nil), nil, nil)) }, "gossip: state: bus is required"},
	"gossip.OpenTopic":       {func() error { return failure(gossip.OpenTopic(nil, "", nil)) }, "gossip: topic: bus is required"},
	"hostnet.Open":           {func() error { return failure(hostnet.Open(hostnet.Config{})) }, "hostnet: missing Config.Peer"},
	"ipam.New":               {func() error { return failure(ipam.New(ipam.Config{})) }, "ipam: Config.Universe is required"},
	"ipam.NewBlockAllocator": {func() error { return failure(ipam.NewBlockAllocator(ipam.BlockConfig{})) }, "ipam: BlockConfig.Bus is required"},
	"ipam.OpenStore":         {func() error { return failure(ipam.OpenStore("")) }, "ipam: open store"},
	"ipsec.New":              {func() error { return failure(ipsec.New(ipsec.Config{})) }, "ipsec: Config.Kernel is required"},
	"keyring.New":            {func() error { return failure(keyring.New(keyring.Config{})) }, "keyring: Config.Router is required"},
	"lists.NewGate":          {func() error { return failure(lists.NewGate(nil, lists.GateConfig{})) }, "lists: a Host and GateConfig.Denies are required"},
	"mesh.New":               {func() error { return failure(mesh.New(mesh.Config{})) }, "mesh: Config.Name is required"},
	"network.New":            {func() error { return failure(network.New(network.Config{})) }, "network: Config.Bus and Config.IPAM are required"},
	"vswitch.NewSwitch":      {func() error { return failure(vswitch.NewSwitch(vswitch.SwitchConfig{})) }, "overlay: switch: SwitchConfig.Self is required"},
	"overlay.NewSegmenter":   {func() error { return failure(overlay.NewSegmenter(nil, overlay.Segments{Protocol: overlay.TCP4})) }, overlay.ErrSegments.Error()},
	"pake.NewListener":       {func() error { return failure(pake.NewListener(nil, pake.Config{}).Accept()) }, "Config.Password is empty"},
	"port.OpenPacket":        {func() error { return failure(port.OpenPacket(port.PacketConfig{})) }, "port: packet socket"},
	"port.OpenTAP":           {func() error { return failure(port.OpenTAP(port.TAPConfig{})) }, "port: TAP device"},
	"portmap.New":            {func() error { return failure(portmap.New(portmap.Config{})) }, "portmap: Config.Port is required"},
	"rpc.New":                {func() error { return failure(rpc.New(rpc.Config{})) }, "rpc: Config.Bus is required"},
	"shortcut.New":           {func() error { return failure(shortcut.New(shortcut.Config{})) }, "shortcut: Config.Subnets is required"},
	"state.Open":             {func() error { return failure(state.Open(state.Config{})) }, "state: Config.Dir is required"},
	"sleeve.New":             {func() error { return failure(sleeve.New(sleeve.Config{})) }, "sleeve: Config.Self is required"},
}

// complete are the constructors for which zero arguments are valid, and why.
var complete = map[string]string{
	"crypto.GenerateKeyPair":     "it takes none",
	"crypto.NewAESGCM":           "every key is valid",
	"crypto.NewChaCha20Poly1305": "every key is valid",
	"crypto.NewDatagramOpener":   "every key is valid",
	"crypto.NewDatagramSealer":   "every key is valid",
	"crypto.NewStreamOpener":     "every key is valid",
	"crypto.NewStreamSealer":     "every key is valid",
	"dns.New":                    "it means a table for one host",
	"handover.New":               "it takes none",
	"handover.Open":              "a nil Store keeps nothing, and the functions are the caller's own constructors",
	"ipsec.OpenKernel":           "it takes none",
	"lists.NewFilter":            "it means the default table",
	"lists.NewGuard":             "it means the default table",
	"lists.OpenLog":              "it means the default group",
	"netstack.Open":              "it means a random MAC address, and no IP address yet",
	"odp.DialKernel":             "it means the kernel that this runs on",
	"odp.Open":                   "it means the kernel that this runs on",
	"odp.NewLSE":                 "every label is valid",
	"vswitch.NewForwarder":       "SwitchConfig and fastdp.Config check the name",
	"peer.NewUID":                "it takes none",
	"presence.NewTracker":        "without evidence, all other peers are suspect",
	"sleeve.Listen":              "it means all addresses and any free port",
	"tcp.New":                    "it takes none",
}

// TestConstructors calls every public constructor with zero arguments.
func TestConstructors(t *testing.T) {
	for name, c := range refused {
		t.Run(name, func(t *testing.T) { require.ErrorContains(t, c.call(), c.want) })
	}
	listed := slices.Sorted(maps.Keys(complete))
	listed = slices.Sorted(slices.Values(append(listed, slices.Collect(maps.Keys(refused))...)))
	require.Equal(t, constructors(t), listed, "each public constructor is in one of the two tables")
}

// TestPartsMissing: what is there but nil, or belongs to another peer, is named too.
func TestPartsMissing(t *testing.T) {
	memory := overlaytest.NewNetwork().Overlay(self, "memory")
	for want, err := range map[string]error{
		"SwitchConfig.Overlays is required":  failure(vswitch.NewSwitch(vswitch.SwitchConfig{Self: self})),
		"SwitchConfig.Overlays contains nil": failure(vswitch.NewSwitch(vswitch.SwitchConfig{Self: self, Overlays: []overlay.Overlay{nil}})),
		"SwitchConfig.Forwarder belongs to": failure(vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: self, Overlays: []overlay.Overlay{memory}, Forwarder: vswitch.NewForwarder(self + 1),
		})),
		"Config.Socket is required":             failure(sleeve.New(sleeve.Config{Self: self})),
		"Config.Forwarder is required":          failure(fastdp.New(fastdp.Config{Self: self})),
		`join "set": no receiver`:               failure(router().Join("set", nil)),
		"decode is required":                    failure(gossip.NewState(bus(), "set", gossip.Set{}, nil, nil)),
		"0x4000000000000 has more than 48 bits": failure(mesh.New(mesh.Config{Name: 1 << 50})),
	} {
		require.ErrorContains(t, err, want)
	}
}

var constructor = regexp.MustCompile(`^(New|Open|Listen|Dial|Generate)`)

// constructors finds the public constructors in the source; those of packages for tests are left out.
func constructors(t *testing.T) (names []string) {
	err := filepath.WalkDir("../../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (slices.Contains([]string{"internal", "examples", "testdata"}, d.Name()) || strings.HasSuffix(d.Name(), "test") || strings.HasPrefix(d.Name(), ".") && len(d.Name()) > 2):
			return fs.SkipDir
		case d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && constructor.MatchString(f.Name.Name) {
				names = append(names, file.Name.Name+"."+f.Name.Name)
			}
		}
		return nil
	})
	require.NoError(t, err)
	slices.Sort(names)
	return slices.Compact(names)
}
