package odptest_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/odp"
)

// This file adds devices, meters and connection limits to TestSameAsLinux.

func sprint[T any](v T) string { return fmt.Sprintf("%+v", v) }

func (g generator) deviceStep(dp string) step {
	d := odp.TunnelDevice{
		Name: g.name(), Kind: pick(g, odp.VXLAN, odp.VXLAN, odp.Geneve, odp.GRE), Port: pick[uint16](g, 0, 4789, 6081, 7000), GBP: g.oneIn(3),
		MTU:         pick[uint32](g, 0, 0, 1400, pick[uint32](g, 67, 68, 65505, 65506, 65535, 65536)),
		SourcePorts: mostly(g, [2]uint16{}, [2]uint16{10, 20}, [2]uint16{20, 10}),
	}
	create := plainStep(func(s side) error { return createDevice(s, d) }, "CreateTunnelDevice", sprint(d))
	return pick(g, create, create,
		newStep(describeVport, func(s side) (odp.Vport, error) { return attach(s, dp, d.Name) }, "attach", d.Name),
		plainStep(func(s side) error { return deleteDevice(s, d.Name) }, "DeleteDevice", d.Name),
		newStep(sprint, func(s side) (bool, error) { return s.RaiseDevice(s.ctx, d.Name) }, "RaiseDevice", d.Name))
}

// createDevice creates a tunnel device, and reports a missing driver as a missing feature.
func createDevice(s side, d odp.TunnelDevice) error {
	err := s.CreateTunnelDevice(s.ctx, d)
	if errors.Is(err, syscall.EOPNOTSUPP) {
		return &odp.UnsupportedError{Feature: d.Kind.String() + " devices", Err: err}
	}
	return err
}

// attach adds a device to a datapath if it exists.
func attach(s side, dp, name string) (odp.Vport, error) {
	if _, err := s.RaiseDevice(s.ctx, name); err != nil {
		return odp.Vport{}, err
	}
	return s.CreateVport(s.ctx, s.index(dp), odp.VportSpec{Name: name, Type: odp.Netdev})
}

// deleteDevice deletes a device, and waits until its vport has left the lists.
func deleteDevice(s side, name string) error {
	if err := s.DeleteDevice(s.ctx, name); err != nil {
		return err
	}
	listed := func() bool {
		for _, dp := range s.indexes {
			for v := range s.Vports(s.ctx, dp) {
				if v.Name == name {
					return true
				}
			}
		}
		return false
	}
	for start := time.Now(); listed(); time.Sleep(time.Millisecond) {
		if time.Since(start) > time.Minute {
			return fmt.Errorf("vport %s outlives its device", name)
		}
	}
	return nil
}

func (g generator) meterStep(dp string) step {
	m := odp.MeterInfo{ID: pick[uint32](g, 0, 1, 1, 1025, 1<<32-1), Kbps: g.oneIn(2), Rate: pick[uint32](g, 1, 1<<32-1), Burst: pick[uint32](g, 0, 5)}
	set := plainStep(func(s side) error { return s.SetMeter(s.ctx, s.index(dp), m) }, "SetMeter", sprint(m))
	bands := func(l odp.MeterLimits) string { return fmt.Sprint(l.Bands, l.Meters > 0) }
	return pick(g, set, set,
		newStep(describeMeter, func(s side) (odp.MeterInfo, error) { return s.Meter(s.ctx, s.index(dp), m.ID) }, "Meter", m.ID),
		newStep(describeMeter, func(s side) (odp.MeterInfo, error) { return s.DeleteMeter(s.ctx, s.index(dp), m.ID) }, "DeleteMeter", m.ID),
		newStep(bands, func(s side) (odp.MeterLimits, error) { return s.MeterLimits(s.ctx, s.index(dp)) }, "MeterLimits"))
}

func describeMeter(m odp.MeterInfo) string {
	m.Used = 0
	return sprint(m)
}

func (g generator) limitStep() step {
	var zones []int32
	var limits []odp.ZoneLimit
	for range g.IntN(3) {
		zone := pick[int32](g, odp.DefaultZone, 0, 1, 65535)
		zones = append(zones, zone)
		limits = append(limits, odp.ZoneLimit{Zone: zone, Limit: pick[uint32](g, 0, 5, 100)})
	}
	return pick(g,
		plainStep(func(s side) error { return s.SetZoneLimits(s.ctx, limits...) }, "SetZoneLimits", limits),
		plainStep(func(s side) error { return s.DeleteZoneLimits(s.ctx, zones...) }, "DeleteZoneLimits", zones),
		newStep(sprint, func(s side) ([]odp.ZoneLimit, error) {
			list, err := s.ZoneLimits(s.ctx, zones...)
			if zones == nil {
				slices.SortFunc(list, func(a, b odp.ZoneLimit) int { return cmp.Compare(a.Zone, b.Zone) })
			}
			return list, err
		}, "ZoneLimits", zones))
}

// TestMeterAsInLinux passes the same packets through a meter of Linux and of the fake, in a table that has
// grown. The meter is so slow that the time between the packets does not matter.
func TestMeterAsInLinux(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	const id = 1025 // shares a slot with meter 1 until the table has grown
	kernel, linux, fake := openSides(t)
	frame, actions := make([]byte, 30000), []odp.Action{odp.Meter(id)}
	copy(frame[12:], []byte{0x88, 0xb5})
	var results []string
	for _, s := range []side{linux, fake} {
		dp, err := s.CreateDatapath(s.ctx, odp.DatapathSpec{Name: "dp0"})
		require.NoError(t, err)
		for other := range uint32(1024) {
			require.NoError(t, s.SetMeter(s.ctx, dp.Index, odp.MeterInfo{ID: other, Rate: 1}))
		}
		require.NoError(t, s.SetMeter(s.ctx, dp.Index, odp.MeterInfo{ID: id, Kbps: true, Rate: 1, Burst: 500}))
		require.NoError(t, s.CreateFlow(s.ctx, dp.Index, odp.Flow{Match: odp.Match{odp.Exact(odp.InPort(odp.LocalPort))}, Actions: actions}))
		for range 5 {
			if s.Conn == linux.Conn {
				err = s.Execute(s.ctx, dp.Index, odp.Execute{Packet: frame, Actions: actions})
			} else {
				_, err = kernel.Inject("dp0", frame)
			}
			require.NoError(t, err)
		}
		m, err := s.DeleteMeter(s.ctx, dp.Index, id)
		require.NoError(t, err)
		require.EqualValues(t, 3, m.Stats.DroppedPackets)
		results = append(results, describeMeter(m))
	}
	require.Equal(t, results[0], results[1])
}
