// Package portlimit limits the number of MAC addresses that a Linux bridge learns on each port, like
// the port security feature of a hardware switch.
//
// The kernel has no such limit, so this package watches the bridge's FDB. When a port exceeds the
// limit, it sets the port's "locked" flag and deletes the newest entries. The kernel then drops frames
// with unknown source addresses at that port, while known addresses keep working. The port is
// unlocked once a quarter of its entries have aged out. Forwarding costs nothing extra.
//
// Kernels before 5.18 ignore the flag. There the port stops learning instead, which bounds the FDB
// but does not drop the frames.
package portlimit

import "log/slog"

// Config configures Run. All fields are required.
type Config struct {
	// Bridge is the name of the bridge. It may be created or replaced while Run is running.
	Bridge string
	// Max is the number of learned addresses allowed on each port.
	Max int
	// Exempt lists the ports without a limit, such as the uplink to other hosts.
	Exempt []string
	Log    *slog.Logger
}
