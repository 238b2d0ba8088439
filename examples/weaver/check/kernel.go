package check

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/mdlayher/genetlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/host/conntrack"
)

// checkKernel looks for the kernel features that speed up forwarding, and at the conntrack table.
func checkKernel(ctx context.Context, c *Config) []Result {
	return checkKernelUse(ctx, c, api.Report{})
}

// checkKernelUse is like checkKernel, but says how a running daemon forwards frames.
func checkKernelUse(_ context.Context, _ *Config, report api.Report) []Result {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail with a valid pointer
	release := unix.ByteSliceToString(u.Release[:])
	r := Result{Check: "kernel", State: OK, Text: "Linux " + release + " has Open vSwitch"}
	outlook := ", so frames can be forwarded in the kernel"
	if !datapathRegistered() && !datapathInstalled(os.DirFS("/lib/modules/"+release)) {
		r.Text, outlook = "Linux "+release+" has no Open vSwitch", ", so the daemon uses VXLAN on the bridge if it can"
	}
	switch b := report.Bridge; {
	case b.Mode == "":
		r.Text += outlook
	case b.PortNote != "":
		r.Text, r.Detail = r.Text+"; frames take the slower path in user space", "Cause: "+b.PortNote
	case report.Datapath != nil:
		r.Text += "; kernel forwarding is on (mode " + b.Mode + ")"
	default:
		r.Text += "; frames are forwarded in user space (mode " + b.Mode + ")"
	}
	list := append([]Result{r}, conntrackWarning(conntrack.Usage())...)
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		return append(list, Result{Check: "kernel", State: Warning, Text: "/dev/net/tun is missing, so the daemon falls back to a slower packet socket", Fix: "modprobe tun"})
	}
	return list
}

// conntrackWarning returns a warning if the conntrack table is at least 80 % full.
func conntrackWarning(entries, limit int) []Result {
	if limit == 0 || 5*entries < 4*limit {
		return nil
	}
	text := fmt.Sprintf("the conntrack table has %d of at most %d entries; when it is full, the host drops new connections", entries, limit)
	return []Result{{Check: "kernel", State: Warning, Text: text, Fix: fmt.Sprint("sysctl -w net.netfilter.nf_conntrack_max=", 2*limit)}}
}

// datapathRegistered reports whether Open vSwitch is loaded or built in. /sys/module cannot answer
// that, since it omits most built-in modules. The function lists all generic netlink families
// because asking for one by name would load its module.
func datapathRegistered() bool {
	conn, err := genetlink.Dial(nil) // package vishvananda/netlink reads beyond the end of its header for this request
	if err != nil {
		return false
	}
	defer conn.Close()
	families, err := conn.ListFamilies()
	return err == nil && slices.ContainsFunc(families, func(f genetlink.Family) bool { return f.Name == "ovs_datapath" })
}

// datapathInstalled reports whether the module directory of a kernel lists Open vSwitch.
func datapathInstalled(modules fs.FS) bool {
	return slices.ContainsFunc([]string{"modules.builtin", "modules.dep"}, func(index string) bool {
		list, err := fs.ReadFile(modules, index)
		return err == nil && bytes.Contains(list, []byte("/openvswitch.ko"))
	})
}
