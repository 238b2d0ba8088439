package odptest

import (
	"encoding/binary"
	"slices"
	"syscall"
	"time"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/internal/nla"
)

// Values of enum ovs_meter_cmd, enum ovs_meter_attr and enum ovs_band_attr.
const (
	cmdMeterFeatures = 1
	cmdMeterSet      = 2
	cmdMeterDel      = 3
	cmdMeterGet      = 4

	meterID        = 1
	meterKbps      = 2
	meterStats     = 3
	meterBands     = 4
	meterMaxMeters = 7
	meterMaxBands  = 8

	bandRate  = 2
	bandBurst = 3
	bandStats = 4
)

const (
	maxMeters     = 200_000 // the limit of a kernel with plenty of memory
	minMeterSlots = 1024
)

// A meter is a token bucket. Its tokens are bits, or thousandths of a packet, so that rate is the
// number of tokens per millisecond in either case.
type meter struct {
	id           uint32
	kbps         bool
	rate         uint64
	size, tokens uint64
	filled       time.Time
	stats        odp.MeterStats
}

// admit counts a packet, and reports whether it is within the rate.
func (m *meter) admit(length int) bool {
	elapsed := time.Since(m.filled).Truncate(time.Millisecond)
	m.filled = m.filled.Add(elapsed)
	refill := min(uint64(elapsed.Milliseconds()), m.size/m.rate+1) * m.rate // the limit prevents an overflow
	m.tokens = min(m.tokens+refill, m.size)

	m.stats.Packets++
	m.stats.Bytes += uint64(length)
	cost := uint64(1000)
	if m.kbps {
		cost = 8 * uint64(length)
	}
	if m.tokens < cost {
		m.stats.DroppedPackets++
		m.stats.DroppedBytes += uint64(length)
		return false
	}
	m.tokens -= cost
	return true
}

// A meterTable holds the meters of a datapath. As in Linux, a meter's slot is its ID modulo the size of
// the table, and two meters cannot share a slot.
type meterTable struct {
	slots []*meter
	count int
}

func (t *meterTable) slot(id uint32) **meter { return &t.slots[id%uint32(len(t.slots))] }

func (t *meterTable) find(id uint32) *meter {
	if m := *t.slot(id); m != nil && m.id == id {
		return m
	}
	return nil
}

// put adds or replaces a meter. The table doubles when it is full.
func (t *meterTable) put(m *meter) syscall.Errno {
	slot := t.slot(m.id)
	switch {
	case *slot == nil && t.count+1 >= maxMeters:
		return syscall.EFBIG
	case *slot == nil:
		t.count++
	case (*slot).id != m.id:
		return syscall.EBUSY
	}
	*slot = m
	if t.count == len(t.slots) {
		t.slots = append(t.slots, make([]*meter, len(t.slots))...)
	}
	return 0
}

// remove removes a meter. The table halves when it is three quarters empty and its upper half is unused.
func (t *meterTable) remove(m *meter) {
	*t.slot(m.id) = nil
	t.count--
	half := len(t.slots) / 2
	if half >= minMeterSlots && t.count <= half/2 && !slices.ContainsFunc(t.slots[half:], func(m *meter) bool { return m != nil }) {
		t.slots = t.slots[:half]
	}
}

// meter answers a request of the meter family.
func (k *Kernel) meter(r request) (out [][]byte, errno syscall.Errno) {
	d := k.dps[r.dp]
	if d == nil {
		return nil, syscall.ENODEV
	}
	reply := begin(famMeter, r.seq, r.sock.port, r.cmd, d.index)
	existing := d.meters.find(number(r.attrs[meterID]))
	switch {
	case r.cmd == cmdMeterFeatures:
		reply.U32(meterMaxMeters, maxMeters)
		reply.U32(meterMaxBands, 1)
		return [][]byte{finish(reply)}, 0
	case r.attrs[meterID] == nil:
		errno = syscall.EINVAL
	case r.cmd == cmdMeterSet:
		errno = d.setMeter(r)
	case r.cmd == cmdMeterGet && existing == nil:
		errno = syscall.ENOENT
	case r.cmd == cmdMeterDel && existing != nil:
		d.meters.remove(existing)
	}
	if existing != nil {
		existing.append(reply)
	}
	return [][]byte{finish(reply)}, errno
}

func (d *datapath) setMeter(r request) syscall.Errno {
	band := nested(nested(r.attrs[meterBands])[0])
	m := &meter{
		id:     number(r.attrs[meterID]),
		kbps:   r.attrs[meterKbps] != nil,
		rate:   uint64(number(band[bandRate])),
		size:   uint64(number(band[bandBurst])) * 1000,
		filled: time.Now(),
	}
	if m.rate == 0 {
		return syscall.EINVAL
	}
	m.tokens = m.size
	return d.meters.put(m)
}

func (m *meter) append(e *nla.Encoder) {
	counters := func(packets, bytes uint64) []byte {
		return binary.NativeEndian.AppendUint64(binary.NativeEndian.AppendUint64(nil, packets), bytes)
	}
	e.U32(meterID, m.id)
	e.Bytes(meterStats, counters(m.stats.Packets, m.stats.Bytes))
	bands := e.Begin(meterBands)
	band := e.Begin(0)
	e.Bytes(bandStats, counters(m.stats.DroppedPackets, m.stats.DroppedBytes))
	e.End(band)
	e.End(bands)
}
