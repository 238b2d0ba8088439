package prereq

import (
	"errors"
	"runtime"
	"strconv"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// CheckXFRMABI returns a [*Finding] if this program cannot exchange XFRM messages with the kernel because
// it is a 32-bit program. Call it before the first request. It returns nil if XFRM fails for any other
// reason, which the caller's request then reports.
func CheckXFRMABI() error {
	if strconv.IntSize == 64 {
		return nil
	}

	// The structures of XFRM are four bytes shorter on 32-bit x86, but package netlink always uses the
	// 64-bit layout. A 32-bit kernel, or a 64-bit kernel with CONFIG_XFRM_USER_COMPAT, would take the
	// padding for the end of the attributes, and turn a policy that encrypts into a policy that allows.
	if runtime.GOARCH == "386" {
		return &Finding{
			Requirement: XFRM,
			Cause:       "this program cannot use IPsec when it is built for 32-bit x86",
			Remedy:      "use the 64-bit build of this program",
		}
	}

	// On the other architectures the layouts are equal, and a 32-bit kernel accepts our requests. So does
	// Linux 6.12.124 for arm64. Older 64-bit kernels open the socket, but refuse every request, even for
	// the number of policies.
	request := nl.NewNetlinkRequest(nl.XFRM_MSG_GETSPDINFO, unix.NLM_F_ACK)
	request.AddRawData(make([]byte, 4)) // no flags
	if _, err := request.Execute(unix.NETLINK_XFRM, 0); !errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}

	return &Finding{
		Requirement: XFRM,
		Cause:       "a 32-bit program cannot use IPsec on this 64-bit kernel",
		Remedy:      "use the 64-bit build of this program",
	}
}
