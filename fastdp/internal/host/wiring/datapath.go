package wiring

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/odp"
)

// EndEncryption removes the encryption of a previous run with a password, which drops unencrypted frames. To not send the traffic
// of that run unencrypted, it first removes the tunnels and their flows. guarded lists ports that were encrypted
// according to the firewall, in case another program has flushed their IPsec state.
func EndEncryption(datapath string, tunnelPort uint16, guarded ...uint16) error {
	left, err := encryptedPorts()
	if left = append(left, guarded...); err != nil || len(left) == 0 {
		return err
	}
	ports := []uint16{tunnelPort}
	err = withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		for dp, err := range conn.Datapaths(ctx) {
			if err != nil {
				return err
			}
			udp, err := fastdp.TunnelPorts(ctx, conn, dp.Index)
			if err != nil {
				return err
			}
			if dp.Name != datapath && !slices.Contains(udp, tunnelPort) {
				continue // of another daemon
			}
			ports = append(ports, udp...)
			if slices.ContainsFunc(udp, func(port uint16) bool { return slices.Contains(left, port) }) {
				if err := fastdp.RemoveTunnels(ctx, conn, dp.Index); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("remove tunnels of a previous encrypted run: %w", err)
	}
	return ResetEncryption(ports...)
}

// EndVXLANEncryption is like EndEncryption for ModeVXLAN.
func EndVXLANEncryption(bridge string, tunnelPort uint16, guarded ...uint16) error {
	left, err := encryptedPorts()
	if err != nil || !slices.Contains(left, tunnelPort) && len(guarded) == 0 {
		return err
	}
	if err := removeVXLAN(bridge); err != nil {
		return err
	}
	return ResetEncryption(tunnelPort)
}

// RemoveTunnels removes the tunnels and flows of an Open vSwitch datapath.
func RemoveTunnels(datapath string) error {
	return withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		dp, err := conn.Datapath(ctx, datapath)
		if err != nil {
			return err
		}
		return fastdp.RemoveTunnels(ctx, conn, dp.Index)
	})
}

// encryptedPorts returns the UDP ports of tunnels for which the kernel has encryption state.
func encryptedPorts() (ports []uint16, err error) {
	err = withIPsec(func(kernel ipsec.Kernel) (err error) {
		ports, err = ipsec.Ports(kernel)
		return err
	})
	return ports, err
}

// ResetEncryption removes the kernel's encryption state for tunnel ports. A daemon with a password leaves
// that state behind, and the state drops unencrypted frames.
func ResetEncryption(udp ...uint16) (err error) {
	for _, port := range udp {
		err = errors.Join(err, withIPsec(func(kernel ipsec.Kernel) error { return ipsec.Reset(kernel, port) }))
	}
	return err
}

// withIPsec calls f with a temporary connection to the kernel, unless this program cannot use IPsec there.
func withIPsec(f func(ipsec.Kernel) error) error {
	kernel, err := ipsec.OpenKernel()
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove IPsec state of a previous run: %w", err)
	}
	return errors.Join(f(kernel), kernel.Close())
}

// withDatapaths calls f with a temporary odp.Conn.
func withDatapaths(f func(context.Context, *odp.Conn) error) error { return withConn(odp.Config{}, f) }

func withConn(c odp.Config, f func(context.Context, *odp.Conn) error) error {
	ctx := context.Background() // each request has its own timeout
	conn, err := odp.Open(ctx, c)
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, conn), conn.Close())
}

// ensureDatapath creates a datapath unless it exists.
func ensureDatapath(name string) error {
	return withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		_, err := conn.Datapath(ctx, name)
		if !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if _, err = conn.CreateDatapath(ctx, odp.DatapathSpec{Name: name}); err != nil {
			return fmt.Errorf("datapath %s: %w", name, err)
		}
		return nil
	})
}

// removeDatapath removes a datapath with its tunnels, and then their encryption. It does nothing if the kernel does not support
// datapaths.
func removeDatapath(name string) error {
	err := withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		dp, err := conn.Datapath(ctx, name)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		tunnels, err := fastdp.TunnelPorts(ctx, conn, dp.Index)
		if err == nil {
			err = fastdp.RemoveTunnels(ctx, conn, dp.Index)
		}
		if err == nil {
			err = conn.DeleteDatapath(ctx, dp.Index)
		}
		if err != nil {
			return err
		}
		return ResetEncryption(tunnels...)
	})
	if errors.Is(err, odp.ErrNotSupported) {
		return nil
	}
	return err
}
