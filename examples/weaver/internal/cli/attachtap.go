package cli

import (
	"context"
	"fmt"
	"io"
	"os/user"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
)

// addTAPFlags adds the flags of "attach" for virtual machines.
func addTAPFlags(flags *userinput.FlagSet, r *api.AttachRequest) {
	flags.BoolVar(&r.TAP, "tap", false, "create a TAP device for a virtual machine; the argument is an ID of your choice")
	flags.StringVar(&r.Device, "device", "", "with --tap, use this TAP device, which the hypervisor has created and will delete")
	flags.StringVar(&r.MAC, "mac", "", "with --tap, the guest's MAC address; a named network dictates it (default: chosen by the daemon)")
	userinput.Var(flags, &r.Owner, "owner", "", "with --tap, the name or ID of the user who may open the device (default: as before, or the daemon's user)", parseUser)
	flags.IntVar(&r.Queues, "queues", 0, "with --tap, the number of queues that the hypervisor opens (default: as before, or 1)")
	flags.BoolVar(&r.Incoming, "incoming", false, "with --tap, prepare the live migration of a movable guest to this host")
	flags.BoolVar(&r.NoDHCP, "no-dhcp", false, "with --tap, do not answer or filter the guest's DHCP requests (default: as before)")
}

// parseUser returns the ID of a user who is given by name or by ID. An ID needs no account.
func parseUser(text string) (int, error) {
	text = input.Trim(text)
	if id, err := strconv.Atoi(text); err == nil {
		return id, nil
	}
	u, err := user.Lookup(text)
	if err != nil {
		return 0, fmt.Errorf("unknown user %q; try the numeric ID that 'id -u' prints", text)
	}
	return strconv.Atoi(u.Uid)
}

// checkTAPFlags refuses the flags that do not apply to the kind of workload.
func checkTAPFlags(cmd *cobra.Command, tap bool) error {
	wrong, why := []string{"device", "mac", "owner", "queues", "no-dhcp", "incoming"}, "requires --tap"
	if tap {
		wrong, why = []string{"id", "interface", "no-multicast-route"}, "cannot be used with --tap"
	}
	for _, name := range wrong {
		if cmd.Flags().Changed(name) {
			return fmt.Errorf("--%s %s", name, why)
		}
	}

	for _, name := range []string{"owner", "queues"} {
		if cmd.Flags().Changed(name) && cmd.Flags().Changed("device") {
			return fmt.Errorf("--%s cannot be used with --device; configure it in the hypervisor", name)
		}
	}
	return nil
}

// attachTAP carries out "attach --tap".
func attachTAP(ctx context.Context, cmd *cobra.Command, client *api.Client, r api.AttachRequest, id string) (api.Attachment, error) {
	given := cmd.Flags().Changed
	r.ID = id
	r.Interface = ""
	r.Resolver = r.Resolver || !given("dns")
	r.Keep = r.Keep || !given("keep")
	r.DHCP = given("no-dhcp") && !r.NoDHCP
	r.DefaultDHCP = !given("no-dhcp")
	r.NoOwner = given("owner") && r.Owner == 0

	return client.Attach(ctx, r)
}

// printTAP prints the configuration of a guest, and the arguments for its hypervisor.
func printTAP(w io.Writer, a api.Attachment) {
	field := func(name string, value any) { fmt.Fprintf(w, "%-12s %v\n", name, value) }
	field("Device", a.Port)
	field("MAC", a.MAC)
	field("MTU", a.MTU)
	for _, addr := range a.Addresses {
		field("Address", addr)
	}
	if a.Gateway.IsValid() {
		field("Gateway", a.Gateway)
	}
	if a.Gateway6.IsValid() {
		field("Gateway", a.Gateway6)
	}
	if a.Resolver.IsValid() {
		field("Resolver", fmt.Sprintf("%s, search %s", a.Resolver, a.Domain))
	} else {
		field("Resolver", "none")
	}
	// The device's name is also the ID of QEMU's back end, so that a guest can have several interfaces.
	backEnd := fmt.Sprintf("-netdev tap,id=%s,ifname=%[1]s,script=no,downscript=no", a.Port)
	nic := fmt.Sprintf("-device virtio-net-pci,netdev=%s,mac=%s,host_mtu=%d", a.Port, a.MAC, a.MTU)
	if a.Queues > 1 { // each queue needs two interrupt vectors, and the device two more
		field("QEMU", fmt.Sprintf("%s,queues=%d %s,mq=on,vectors=%d", backEnd, a.Queues, nic, 2*a.Queues+2))
		return // Firecracker has only one queue
	}
	field("QEMU", backEnd+" "+nic)
	field("Firecracker", fmt.Sprintf(`{"iface_id": "eth0", "host_dev_name": %q, "guest_mac": %q}`, a.Port, a.MAC))
}
