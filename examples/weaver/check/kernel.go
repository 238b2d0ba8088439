package check

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// checkKernel looks for the kernel features that speed up forwarding. The overlay works without them.
func checkKernel(context.Context, *Config) []Result {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail with a valid pointer
	release := unix.ByteSliceToString(u.Release[:])
	r := Result{Check: "kernel", State: OK, Text: "Linux " + release + " has Open vSwitch, so frames can be forwarded in the kernel"}
	if !datapathRegistered() && !datapathInstalled(os.DirFS("/lib/modules/"+release)) {
		r.Text = "Linux " + release + " has no Open vSwitch, so the daemon uses VXLAN on the bridge if it can; `weaver status` shows the mode"
	}
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		return []Result{r, {Check: "kernel", State: Warning, Text: "/dev/net/tun is missing, so the daemon falls back to a slower packet socket", Fix: "modprobe tun"}}
	}
	return []Result{r}
}

// datapathRegistered reports whether Open vSwitch is loaded or built in. /sys/module cannot answer
// that, since it omits most built-in modules. The function lists all generic netlink families
// because asking for one by name would load its module.
func datapathRegistered() bool {
	families, err := netlink.GenlFamilyList()
	return err == nil && slices.ContainsFunc(families, func(f *netlink.GenlFamily) bool { return f.Name == "ovs_datapath" })
}

// datapathInstalled reports whether the module directory of a kernel lists Open vSwitch.
func datapathInstalled(modules fs.FS) bool {
	return slices.ContainsFunc([]string{"modules.builtin", "modules.dep"}, func(index string) bool {
		list, err := fs.ReadFile(modules, index)
		return err == nil && bytes.Contains(list, []byte("/openvswitch.ko"))
	})
}
