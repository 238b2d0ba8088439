// Package daemon runs the weaver daemon inside a Go program. The daemon connects this host to an
// Ethernet network across hosts, and provides address allocation and DNS for its containers.
//
//	err := daemon.Run(ctx, daemon.Config{
//		Peers:    []string{"host2"},
//		Range:    netip.MustParsePrefix("10.32.0.0/12"),
//		DBPrefix: "/var/lib/weaver/",
//		HTTPAddr: "/run/weaver.sock",
//	})
//
// To see how the daemon combines the packages of the SDK, read examples/weaver/internal/core.
package daemon

import (
	"context"

	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
)

// Run runs a daemon until ctx ends or a part of it fails. If it fails to start, it reverses its changes to the host. After it has
// started, the bridge and the interfaces of containers stay when it ends, so that containers are still attached when the daemon
// is restarted. A bridge without containers is removed, unless the host has an address on it.
func Run(ctx context.Context, c Config) error { return launch.Run(ctx, c.split()) }

// Reset removes the devices and rules of stopped daemons from this host: the interfaces of containers, the bridge and its
// firewall rules, datapaths with their tunnels, and then the encryption of the tunnels. It uses only Bridge, Port, HTTPAddr and
// DBPrefix of the configuration. The files stay, since they contain the host's address space and the addresses of containers that
// may be restarted. Reset fails if a daemon uses the files, the control socket or the port.
func Reset(c Config) error { return launch.Reset(c.split()) }

// Downgraded describes a host after [Downgrade].
type Downgraded struct {
	File      string // data file for Weave Net; "" if this peer has no address range
	Peer      string // peer name for Weave Net
	Range     string // address range for Weave Net
	Addresses int    // number of addresses in use on this host
	Mode      Mode   // mode for Weave Net
}

// Downgrade prepares a host for Weave Net 2.8. It writes the data file of Weave Net, and removes network policies, and the flows,
// tunnels and encryption that Weave Net cannot parse or that would block its tunnels. The bridge and its containers stay.
// Downgrade uses only Bridge, Port, HTTPAddr and DBPrefix of the configuration. file is the path of the data file; empty: that of
// the previous installation of Weave Net. It fails while a daemon runs. It can be repeated until Weave Net is started.
func Downgrade(c Config, file string) (Downgraded, error) {
	d, err := launch.Downgrade(c.split(), file)
	return Downgraded(d), err
}

// RemoveWeaveNet removes the data files in which a new peer searches for the data of Weave Net, so that it starts without them.
func RemoveWeaveNet() error { return weavenet.RemoveFiles() }
