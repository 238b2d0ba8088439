// Package server runs virtual machines with a distribution's stock packages, from its kernel to Docker. Their CPUs are
// emulated, so they boot in about a minute. Tests use them as an administrator would, through SSH.
package server

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// lanBridge is the router's device in the LAN 192.0.2.0/24.
const lanBridge = "lan"

// RouterAddr is the address of the LAN's router, which is also its DHCP and DNS server.
var RouterAddr = netip.AddrFrom4([4]byte{192, 0, 2, 254})

// A LAN connects machines to each other and to a router, and to nothing else. Closing the lab switches them all off.
type LAN struct {
	Router   *lab.Host
	Machines []*Machine

	dir string
}

// NewLAN starts a router, and connects the given number of machines, which are switched off. It keeps its files in dir.
func NewLAN(ctx context.Context, l *lab.Lab, dir string, machines byte) (*LAN, error) {
	dnsmasq, err := toolbox.FindProgram("dnsmasq")
	if err != nil {
		return nil, err
	}
	router, err := l.Host("router")
	if err != nil {
		return nil, err
	}

	n := &LAN{Router: router, dir: dir}
	err = n.configure(ctx, fmt.Sprintf("ip link add %s up type bridge; ip address add %s/24 dev %[1]s", lanBridge, RouterAddr))
	if err != nil {
		return nil, err
	}

	flags := []string{
		"--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--no-ping", "--domain=lan", "--local=/lan/",
		"--dhcp-range=192.0.2.0,static,255.255.255.0,infinite", "--dhcp-option=option:domain-search,lan",
		"--dhcp-leasefile=" + filepath.Join(dir, "leases"),
	}
	for i := range machines {
		m := n.machine(i + 1)
		n.Machines = append(n.Machines, m)
		flags = append(flags, fmt.Sprintf("--dhcp-host=%s,%s,%s", m.mac, m.Addr, m.Name))
	}
	return n, router.Command(ctx, dnsmasq, flags...).Start()
}

func (n *LAN) machine(number byte) *Machine {
	name := fmt.Sprint("host", number)

	return &Machine{
		Name:    name,
		Addr:    netip.AddrFrom4([4]byte{192, 0, 2, number}),
		lan:     n,
		mac:     fmt.Sprintf("02:00:00:00:00:%02x", number),
		console: filepath.Join(n.dir, name+".console"),
	}
}

// configure runs a shell script on the router.
func (n *LAN) configure(ctx context.Context, script string) error {
	out, err := n.Router.Command(ctx, "sh", "-ec", script).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}
