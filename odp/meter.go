package odp

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/overweave/overweave/odp/internal/nla"
)

// MeterInfo describes a meter: a token bucket that limits the rate of packets with the action [Meter].
type MeterInfo struct {
	ID    uint32
	Kbps  bool   // Rate is in kilobits per second, not packets per second
	Rate  uint32 // more than 0
	Burst uint32 // size of the token bucket in kilobits or packets; 0 means the same as Rate
	Stats MeterStats
	Used  time.Duration // time of the last packet on the monotonic clock, see MonotonicTime; 0 means never
}

// MeterStats holds the packet counters of a meter.
type MeterStats struct {
	Packets, Bytes               uint64
	DroppedPackets, DroppedBytes uint64
}

// MeterLimits holds the kernel's limits for meters.
type MeterLimits struct{ Meters, Bands uint32 }

func (c *Conn) needMeters() error { return c.present(c.families.meter, FeatureMeters) }

// SetMeter creates or replaces a meter. The kernel has no request to list meters.
func (c *Conn) SetMeter(ctx context.Context, dp Index, m MeterInfo) error {
	if err := c.needMeters(); err != nil {
		return err
	}
	op := fmt.Sprintf("set meter %d", m.ID)
	if m.Rate == 0 {
		return opError(op, &FlowError{Field: "meter", Reason: "the rate must not be 0"})
	}
	return c.do(ctx, op, request{family: c.families.meter, cmd: cmdMeterSet, dp: dp, body: func(e *nla.Encoder) {
		e.U32(meterID, m.ID)
		if m.Kbps {
			e.Flag(meterKbps)
		}
		bands := e.Begin(meterBands)
		band := e.Begin(0)
		e.U32(bandType, bandDrop)
		e.U32(bandRate, m.Rate)
		e.U32(bandBurst, cmp.Or(m.Burst, m.Rate)) // since Linux 5.13, a burst of 0 drops all packets
		e.End(band)
		e.End(bands)
	}}, nil)
}

// Meter returns the statistics of a meter. Kbps, Rate and Burst are zero, because the kernel does not
// return them. The error matches os.ErrNotExist if the meter does not exist.
func (c *Conn) Meter(ctx context.Context, dp Index, id uint32) (MeterInfo, error) {
	return c.meter(ctx, fmt.Sprintf("get meter %d", id), dp, id, cmdMeterGet)
}

// DeleteMeter deletes a meter and returns its final statistics, as [Conn.Meter] does. Deleting a meter
// that does not exist is not an error.
func (c *Conn) DeleteMeter(ctx context.Context, dp Index, id uint32) (MeterInfo, error) {
	return c.meter(ctx, fmt.Sprintf("delete meter %d", id), dp, id, cmdMeterDel)
}

func (c *Conn) meter(ctx context.Context, op string, dp Index, id uint32, cmd uint8) (m MeterInfo, err error) {
	if err := c.needMeters(); err != nil {
		return m, err
	}
	m.ID = id
	r := request{family: c.families.meter, cmd: cmd, dp: dp, body: func(e *nla.Encoder) { e.U32(meterID, id) }}
	err = c.object(ctx, op, r, func(_ Index, b []byte) error { return m.decode(b) })
	return m, err
}

// MeterLimits returns the kernel's limits for meters.
func (c *Conn) MeterLimits(ctx context.Context, dp Index) (l MeterLimits, err error) {
	if err := c.needMeters(); err != nil {
		return l, err
	}
	r := request{family: c.families.meter, cmd: cmdMeterFeatures, dp: dp}
	err = c.object(ctx, "get the limits of meters", r, func(_ Index, b []byte) error { return l.decode(b) })
	return l, err
}

func (l *MeterLimits) decode(b []byte) error {
	return eachAttr("meter", b, func(typ uint16, p []byte) error {
		switch {
		case typ == meterMaxMeters && len(p) == 4:
			l.Meters = he32(p)
		case typ == meterMaxBands && len(p) == 4:
			l.Bands = he32(p)
		}
		return nil
	})
}

func (m *MeterInfo) decode(b []byte) error {
	return eachAttr("meter", b, func(typ uint16, p []byte) error {
		switch {
		case typ == meterID && len(p) == 4:
			m.ID = he32(p)
		case typ == meterKbps:
			m.Kbps = true
		case typ == meterStats && len(p) >= 16:
			m.Stats.Packets, m.Stats.Bytes = he64(p), he64(p[8:])
		case typ == meterUsed && len(p) == 8:
			m.Used = time.Duration(min(he64(p), 1<<42)) * time.Millisecond
		case typ == meterBands:
			return eachAttr("meter", p, func(_ uint16, p []byte) error { return eachAttr("meter", p, m.decodeBand) })
		}
		return nil
	})
}

func (m *MeterInfo) decodeBand(typ uint16, p []byte) error {
	switch {
	case typ == bandRate && len(p) == 4:
		m.Rate = he32(p)
	case typ == bandBurst && len(p) == 4:
		m.Burst = he32(p)
	case typ == bandStats && len(p) >= 16:
		m.Stats.DroppedPackets, m.Stats.DroppedBytes = he64(p), he64(p[8:])
	}
	return nil
}

// DefaultZone identifies the [ZoneLimit] that applies to every zone without its own limit.
const DefaultZone = -1

// ZoneLimit limits the number of tracked connections in a zone of [CT], for all datapaths in the network namespace together.
type ZoneLimit struct {
	Zone  int32  // 0 to 65535, or DefaultZone
	Limit uint32 // 0 means no limit
	Count uint32 // current number of connections
}

const zoneLimitLen = 12

// SetZoneLimits sets the connection limits of the given zones. It ignores their Count fields.
func (c *Conn) SetZoneLimits(ctx context.Context, limits ...ZoneLimit) error {
	return c.limits(ctx, "set connection limits", cmdLimitSet, limits, nil)
}

// DeleteZoneLimits removes the limits of zones.
func (c *Conn) DeleteZoneLimits(ctx context.Context, zones ...int32) error {
	return c.limits(ctx, "delete connection limits", cmdLimitDel, zoneLimits(zones), nil)
}

// ZoneLimits returns the limits of the given zones. With no arguments, it returns all limits.
func (c *Conn) ZoneLimits(ctx context.Context, zones ...int32) (out []ZoneLimit, err error) {
	err = c.limits(ctx, "get connection limits", cmdLimitGet, zoneLimits(zones), &out)
	return out, err
}

func zoneLimits(zones []int32) (out []ZoneLimit) {
	for _, z := range zones {
		out = append(out, ZoneLimit{Zone: z})
	}
	return out
}

func (c *Conn) limits(ctx context.Context, op string, cmd uint8, limits []ZoneLimit, out *[]ZoneLimit) error {
	if err := c.present(c.families.limit, FeatureCTLimit); err != nil {
		return err
	}
	for _, l := range limits {
		if l.Zone != DefaultZone && (l.Zone < 0 || l.Zone > 0xffff) { // the kernel ignores such a zone without an error
			return opError(op, &FlowError{Field: fmt.Sprintf("zone %d", l.Zone), Reason: "zones are 0 to 65535"})
		}
	}
	r := request{family: c.families.limit, cmd: cmd, body: func(e *nla.Encoder) {
		if len(limits) == 0 && cmd == cmdLimitGet {
			return
		}
		m := e.Begin(ctLimitZones)
		for _, l := range limits {
			put32(e, uint32(l.Zone))
			put32(e, l.Limit)
			put32(e, 0)
		}
		e.End(m)
	}}
	return c.object(ctx, op, r, func(_ Index, b []byte) error {
		got, err := decodeZoneLimits(b)
		if out != nil {
			*out = append(*out, got...)
		}
		return err
	})
}

func decodeZoneLimits(b []byte) (out []ZoneLimit, err error) {
	err = eachAttr("connection limits", b, func(typ uint16, p []byte) error {
		for ; typ == ctLimitZones && len(p) >= zoneLimitLen; p = p[zoneLimitLen:] {
			out = append(out, ZoneLimit{Zone: int32(he32(p)), Limit: he32(p[4:]), Count: he32(p[8:])})
		}
		return nil
	})
	return out, err
}
