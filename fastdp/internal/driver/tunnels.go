package driver

import (
	"context"
	"errors"
	"maps"
	"os"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// TunnelPorts returns the UDP ports of the tunnels of a datapath.
func TunnelPorts(ctx context.Context, conn *odp.Conn, index odp.Index) (udp []uint16, err error) {
	err = eachTunnel(ctx, conn, index, func(_ odp.Vport, port uint16) error {
		udp = append(udp, port)
		return nil
	})
	return udp, err
}

// eachTunnel calls f for all tunnel ports, which f may delete, and returns all errors.
func eachTunnel(ctx context.Context, conn *odp.Conn, index odp.Index, f func(v odp.Vport, udp uint16) error) (errs error) {
	for v, err := range conn.Vports(ctx, index) {
		if r, udp := translate.RoleOf(v, "", false); err == nil && r == translate.RoleTunnel {
			err = f(v, udp)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// RemoveTunnels removes the tunnel ports of a datapath, and then all its flows. No Driver may be running for the datapath.
func RemoveTunnels(ctx context.Context, conn *odp.Conn, index odp.Index) error {
	if err := eachTunnel(ctx, conn, index, func(v odp.Vport, _ uint16) error { return removeTunnel(ctx, conn, v) }); err != nil {
		return err
	}
	return conn.FlushFlows(ctx, index) // a later port could reuse a removed port's number
}

func removeTunnel(ctx context.Context, conn *odp.Conn, v odp.Vport) error {
	err := conn.DeleteVport(ctx, v.Datapath, v.Number)
	if err == nil && v.Type == odp.Netdev {
		err = conn.DeleteDevice(ctx, v.Name)
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// tunnelUpkeep repairs the tunnel ports of a datapath and removes unused tunnel ports. It is not
// safe for concurrent use.
type tunnelUpkeep struct {
	*ports
	datapath *kernel
}

// raise brings up tunnel devices that another program has set down, because such devices drop
// frames silently. It also calls Config.CheckTunnel for each device.
func (u *tunnelUpkeep) raise(ctx context.Context) (err error) {
	all := u.translator.Ports.Load()
	for _, number := range all.Tunnels {
		port := all.ByNumber[number]
		if port.Ifindex <= 0 {
			continue // the kernel does not say which device it has
		}
		raised, errUp := u.datapath.conn.RaiseDevice(ctx, port.Name)
		if errUp != nil && !errors.Is(errUp, os.ErrNotExist) { // ports.reconcile handles a port that is gone
			err = errors.Join(err, errUp)
		}
		if raised {
			u.count.repairs.Add(1)
			u.cfg.Log.Warn("fastdp: tunnel device was down, bringing it up", "device", port.Name)
		}
		if errUp == nil && u.cfg.CheckTunnel != nil {
			u.cfg.CheckTunnel(translate.TunnelName(port.UDP))
		}
	}
	return err
}

// removeUnused removes the tunnel ports that have neither a link nor a retained tunnel. Such ports were
// created, in this run or an earlier run, for peers whose UDP port differs from ours. Their UDP
// ports stay guarded, so that no unencrypted packet is accepted there.
func (u *tunnelUpkeep) removeUnused(ctx context.Context) error {
	unused := maps.Clone(u.translator.Ports.Load().Tunnels)
	for _, udp := range u.wantedTunnels() {
		delete(unused, udp)
	}
	if len(unused) == 0 {
		return nil
	}

	for at := range u.translator.Retained.Load().Endpoints {
		delete(unused, at.Port)
	}
	if len(unused) == 0 {
		return nil
	}

	u.changing.Lock()
	defer u.changing.Unlock()
	err := eachTunnel(ctx, u.datapath.conn, u.datapath.index, func(v odp.Vport, udp uint16) error {
		if _, ok := unused[udp]; !ok {
			return nil
		}
		u.cfg.Log.Debug("fastdp: unused tunnel removed", "device", v.Name)
		return removeTunnel(ctx, u.datapath.conn, v)
	})
	return errors.Join(err, u.read(ctx, u.datapath))
}
