package wiring

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/odp"
)

// PrepareDatapaths prepares the datapaths for Weave Net 2.8, to which the host returns: without flows and tunnels, which it may not be
// able to parse, and with an upcall socket for each port instead of each CPU. It removes the encryption of the tunnels last, so that no
// frame leaves in the clear. It returns the mode of the existing devices.
func PrepareDatapaths(bridge string) (mode Mode, err error) {
	mode = ModeBridge
	if err := errors.Join(removeVXLAN(bridge), device.RemovePair(namesFor(bridge).anchor)); err != nil {
		return mode, err
	}
	err = withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		for name, its := range map[string]Mode{namesFor(bridge).datapath: ModeBridged, bridge: ModeDirect} {
			dp, err := conn.Datapath(ctx, name)
			if errors.Is(err, os.ErrNotExist) {
				continue
			}
			if err == nil {
				err = fastdp.RemoveTunnels(ctx, conn, dp.Index)
			}
			if err == nil {
				_, err = conn.SetFeatures(ctx, dp.Index, odp.Unaligned|odp.VportPIDs, nil)
			}
			if err != nil {
				return fmt.Errorf("datapath %s: %w", name, err)
			}
			mode = its
		}
		return nil
	})
	if err != nil && !errors.Is(err, odp.ErrNotSupported) {
		return mode, err
	}
	ports, err := encryptedPorts()
	if err != nil {
		return mode, err
	}
	return mode, ResetEncryption(ports...)
}

// PrepareBridge creates the veth pair on which Weave Net captures frames in the mode without a datapath.
// That pair replaces a pair that was meant for a datapath.
func PrepareBridge(bridge string, mode Mode) error {
	if mode != ModeBridge || device.BridgeAddr(bridge) == nil {
		return nil
	}
	names := namesFor(bridge)
	_, err := replacePair(device.Pair{Bridge: bridge, Inner: names.inner, Outer: names.outer})
	return err
}
