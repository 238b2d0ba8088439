package nlmsg

import "golang.org/x/sys/unix"

// IsBridgeFeatures reports whether a link notification is only about the offload features of a bridge. Some
// kernels send such a notification whenever the bridge gains or loses a port.
func IsBridgeFeatures(payload []byte) bool {
	attrs := After(unix.SizeofIfInfomsg, payload)
	return attrs.Get(unix.IFLA_EVENT).Int() == unix.IFLA_EVENT_FEATURES &&
		attrs.Get(unix.IFLA_LINKINFO).Get(unix.IFLA_INFO_KIND).Text() == "bridge"
}
