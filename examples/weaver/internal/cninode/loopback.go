package cninode

import (
	"os"
	"path/filepath"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// LoopbackName is the plugin's type and the name of its executable.
const LoopbackName = "loopback"

// CalledAsLoopback reports whether this program was started as the plugin.
func CalledAsLoopback() bool { return filepath.Base(os.Args[0]) == LoopbackName }

// LoopbackMain runs the command that CNI_COMMAND names, and returns the exit code for the process.
func LoopbackMain() int {
	nothing := func(*skel.CmdArgs) error { return nil } // the device goes away with its namespace
	funcs := skel.CNIFuncs{Add: add, Del: nothing, Check: nothing, GC: nothing, Status: nothing}
	if err := skel.PluginMainFuncsWithError(funcs, version.All, "CNI plugin loopback, supplied by weaver"); err != nil {
		_ = err.Print() // the exit code reports the failure too
		return 1
	}
	return 0
}

func add(args *skel.CmdArgs) error {
	cniVersion, err := new(version.ConfigDecoder).Decode(args.StdinData)
	if err != nil {
		return err
	}
	const name = "lo"
	if err := namespace.Do(args.Netns, func() error {
		return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: name}})
	}); err != nil {
		return err
	}
	return types.PrintResult(&types100.Result{
		CNIVersion: types100.ImplementedSpecVersion,
		Interfaces: []*types100.Interface{{Name: name, Sandbox: args.Netns}},
	}, cniVersion)
}
