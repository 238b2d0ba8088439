// Package daemon runs the weaver daemon inside a Go program. The daemon connects this host to an
// Ethernet network across hosts, and provides address allocation and DNS for its containers.
//
//	err := daemon.Run(ctx, daemon.Config{
//		Peers:        []string{"host2"},
//		PasswordFile: "/var/lib/weaver/password",
//		Range:        netip.MustParsePrefix("10.32.0.0/12"),
//		DBPrefix:     "/var/lib/weaver/",
//		HTTPAddr:     "/run/weaver.sock",
//	})
//
// To see how the daemon combines the packages of the SDK, read examples/weaver/internal/core.
package daemon

import (
	"context"

	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
)

// Run runs a daemon until ctx is canceled or a part of the daemon fails.
//
// If the daemon fails to start, Run reverts its changes to the host. Once it has started, the
// bridge and the interfaces of containers outlive it, so that containers stay attached across a
// restart. A bridge without containers is removed, unless the host has an address on it.
//
// Run does not change GOMAXPROCS. The weaver command halves it, which leaves CPUs to the containers
// and makes a single TCP stream slightly faster. Nor does Run raise RLIMIT_MEMLOCK, which access rules
// exhaust before Linux 5.11.
func Run(ctx context.Context, c Config) error {
	l, err := c.load()
	if err != nil {
		return err
	}
	return launch.Run(ctx, l)
}

// Reset removes what stopped daemons have left on this host: the interfaces of containers, the
// bridge, firewall rules, and datapaths with their tunnels and encryption. It keeps the daemon's
// files, which hold the host's address space and the addresses of containers that may be restarted.
//
// Reset uses only the Bridge, Port, HTTPAddr and DBPrefix fields of c. It fails if a running daemon
// is using the files, the control socket or the port.
func Reset(c Config) error { return launch.Reset(c.split()) }

// Downgraded describes a host after [Downgrade].
type Downgraded struct {
	File      string // data file for Weave Net; "" if this peer has no address range
	Peer      string // peer name for Weave Net
	Range     string // address range for Weave Net
	Addresses int    // number of addresses in use on this host
	Mode      Mode   // mode for Weave Net
}

// Downgrade prepares this host for Weave Net 2.8. It writes Weave Net's data file, and removes the
// network policies as well as the flows, tunnels and encryption that would get in Weave Net's way.
// The bridge and its containers stay.
//
// File is the path of the data file. If it is empty, Downgrade uses the path of the previous Weave
// Net installation. Downgrade uses only the Bridge, Port, HTTPAddr and DBPrefix fields of c. It
// fails while a daemon is running, and may be repeated until Weave Net is started.
func Downgrade(c Config, file string) (Downgraded, error) {
	d, err := launch.Downgrade(c.split(), file)
	return Downgraded{File: d.File, Peer: d.Peer, Range: d.Range, Addresses: d.Addresses, Mode: Mode(d.Mode)}, err
}

// RemoveWeaveNet deletes Weave Net's data files from their standard locations, so that a new peer
// does not import them.
func RemoveWeaveNet() error { return weavenet.RemoveFiles() }
