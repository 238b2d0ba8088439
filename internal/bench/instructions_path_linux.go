package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
)

const (
	// A frame that passes through a daemon costs it more than the kernel's whole path. Without such
	// frames, the daemons need a few percent.
	maxDaemonShare = 0.25
	// A round can also be idle because the guest waits for a file of a busy machine. The median omits it.
	maxStalledRounds = 2
	// maxDrops allows for a few lost probes.
	maxDrops = 10

	// tunnelOffloads is the key of the self-test's result among the offloads of a link.
	tunnelOffloads = "checksums and segmentation"
)

// pathCounters show which way the traffic from the first container to the second has taken.
type pathCounters struct {
	tunnelBytes uint64 // received by the second host's VXLAN or WireGuard device
	espBytes    uint64 // decrypted by the second host
	drops       uint64 // by the first host's underlay device
	daemons     time.Duration
}

func (p *pair) pathCounters() (pathCounters, error) {
	underlay, err := p.traffic()
	if err != nil {
		return pathCounters{}, err
	}
	c := pathCounters{drops: underlay.TxDropped, daemons: cpuTime(p.daemons)}

	err = p.hosts[1].Do(func() error {
		devices, err := netlink.LinkList()
		if err != nil {
			return err
		}
		for _, d := range devices {
			if d.Type() == "vxlan" || d.Type() == "wireguard" {
				c.tunnelBytes += d.Attrs().Statistics.RxBytes
			}
		}

		states, err := netlink.XfrmStateList(netlink.FAMILY_ALL)
		for _, s := range states {
			if s.Dst.Equal(p.underlay[1].AsSlice()) {
				c.espBytes += s.Statistics.Bytes
			}
		}
		return err
	})
	return c, err
}

// since returns the growth of the counters. A counter that was reset in between has not grown.
func (c pathCounters) since(earlier pathCounters) pathCounters {
	return pathCounters{
		tunnelBytes: c.tunnelBytes - min(c.tunnelBytes, earlier.tunnelBytes),
		espBytes:    c.espBytes - min(c.espBytes, earlier.espBytes),
		drops:       c.drops - earlier.drops,
		daemons:     c.daemons - earlier.daemons,
	}
}

// check returns an error if a load has not flowed freely through the carrier, in the kernel. Its count
// would then describe another path, and might even look like a gain.
func (c carrier) check(grown pathCounters, total tally, unitBytes int) error {
	payload := uint64(total.units * unitBytes)
	daemonShare := float64(grown.daemons) / float64(total.busy)

	switch {
	case total.stalled > maxStalledRounds:
		return fmt.Errorf("%w in %d of %d rounds", errStalled, total.stalled, countedRounds)
	case grown.drops > maxDrops:
		return fmt.Errorf("the sender's device dropped %d packets", grown.drops)
	case daemonShare > maxDaemonShare:
		return fmt.Errorf("the traffic left the kernel: the daemons ran for %.0f %% of the time", 100*daemonShare)
	case c != noTunnel && grown.tunnelBytes < payload:
		return fmt.Errorf("the traffic bypassed the tunnel device, which received %d of %d bytes", grown.tunnelBytes, payload)
	case c == vxlanInESP && grown.espBytes < payload:
		return fmt.Errorf("the traffic bypassed ESP, which decrypted %d of %d bytes", grown.espBytes, payload)
	}
	return nil
}

// checkDaemons returns an error unless both daemons, if the row has any, forward as the row says.
func (r countedRow) checkDaemons(ctx context.Context, p *pair) error {
	if r.weaverMode == "" {
		return nil
	}

	for i, client := range p.clients {
		report, err := client.Report(ctx)
		if err == nil {
			err = r.checkReport(report)
		}
		if err != nil {
			return fmt.Errorf("host %d: %w", i+1, err)
		}
	}
	return nil
}

func (r countedRow) checkReport(report api.Report) error {
	if report.Bridge.Mode != r.weaverMode {
		return fmt.Errorf("the mode is %s, not %s", report.Bridge.Mode, r.weaverMode)
	}
	if len(report.Router.Connections) == 0 {
		return errors.New("there is no connection")
	}

	link := report.Router.Connections[0].Link
	if link.Overlay != "fastdp2" || !link.Established {
		return fmt.Errorf("the link is %s (established: %t), not fastdp2", link.Overlay, link.Established)
	}

	// Without Open vSwitch, frames take the bridge until the daemon has loaded its eBPF shortcut.
	if link.KernelPath == "bridge" {
		return errors.New("the eBPF shortcut is not in use")
	}

	// The self-test of the tunnel must have passed. If it fails, the daemon turns GSO off.
	if state := link.Offloads[tunnelOffloads]; state != "in use" {
		return fmt.Errorf("the tunnel's offloads are %q", state)
	}
	return nil
}
