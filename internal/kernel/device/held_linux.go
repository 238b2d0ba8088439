package device

import (
	"errors"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Held reports whether a program has a TAP device open. If the kernel cannot tell, Held reports true, so
// that the device is not deleted.
//
// An open TAP device has a carrier. The flags of a device that is down do not show that, so Held reads the
// attribute IFLA_CARRIER, which package netlink does not decode.
func Held(name string) bool {
	request := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_ACK)
	request.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
	request.AddData(nl.NewRtAttr(unix.IFLA_IFNAME, nl.ZeroTerminated(name)))

	messages, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	if err != nil || len(messages) == 0 {
		return !errors.Is(err, unix.ENODEV)
	}

	attributes, _ := nl.ParseRouteAttr(messages[0][unix.SizeofIfInfomsg:])
	for _, a := range attributes {
		if a.Attr.Type == unix.IFLA_CARRIER && len(a.Value) == 1 {
			return a.Value[0] != 0
		}
	}
	return true
}
