package odptest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"syscall"

	"github.com/overweave/overweave/odp"
)

// maxLookups bounds the lookups for one frame, which ends recirculation loops.
const maxLookups = 16

// defaultMetadata holds the keys that every frame has.
var defaultMetadata = map[uint16]odp.Key{
	keyType(odp.RecircID(0)): odp.RecircID(0),
	keyType(odp.SkbMark(0)):  odp.SkbMark(0),
	keyType(odp.Priority(0)): odp.Priority(0),
}

// Result is the outcome of injecting a frame into a datapath. A frame that was dropped has no outputs
// and no miss.
type Result struct {
	// Outputs lists the frames that left the datapath, in order.
	Outputs []Output
	// Missed reports that no flow matched, either at first or after recirculation.
	Missed bool
}

// Output is a frame that left a datapath.
type Output struct {
	Port   string      // name of the vport
	Frame  []byte      // as modified by the actions
	Tunnel *odp.Tunnel // outer header, if the vport is a tunnel
}

// Inject receives an Ethernet frame on the named vport and applies the installed flows to it. It
// updates the statistics, and causes an upcall for a miss or a Userspace action. The metadata adds keys
// that are not part of the frame, such as the [odp.Tunnel] that it arrived through, or an [odp.SkbMark].
//
// Flows can match on metadata, conntrack's keys, Ethernet, VLAN tags, ARP, IPv4, IPv6, TCP, UDP, SCTP, ICMP
// and neighbour discovery. The supported actions are Output, Userspace, Drop, Recirc, Clone, Trunc,
// CheckPktLen, DecTTL, Meter, CT, CTClear, PushVLAN, PopVLAN, Sample with a probability of 0 or 100%, and
// setting tunnels, marks, priorities and the fields of Ethernet, IP, TCP and UDP.
//
// Inject returns an error if the frame needs a feature that the package comment lists as not modelled,
// if it matches several flows, or if it is recirculated endlessly.
//
// The outputs are only returned. They are not recorded for [Kernel.Delivered] or sent to a [Network].
func (k *Kernel) Inject(port string, frame []byte, metadata ...odp.Key) (Result, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.inject(port, frame, metadata...)
}

// inject implements Inject. The caller holds mu.
func (k *Kernel) inject(port string, frame []byte, metadata ...odp.Key) (Result, error) {
	if len(frame) < ethernetLen {
		return Result{}, fmt.Errorf("odptest: frame of %d bytes is shorter than an Ethernet header", len(frame))
	}
	d, v := k.portNamed(port)
	if v == nil {
		return Result{}, fmt.Errorf("odptest: no vport named %q: %w", port, syscall.ENODEV)
	}
	p := packet{frame: slices.Clone(frame), metadata: maps.Clone(defaultMetadata)}
	for _, key := range append([]odp.Key{odp.InPort(v.number)}, metadata...) {
		if key == nil || len(Key(key)) == 0 {
			return Result{}, fmt.Errorf("odptest: invalid metadata %v", key)
		}
		p.setMetadata(key)
	}
	run := pipeline{kernel: k, datapath: d, in: v.number}
	err := run.lookup(p)
	return run.result, err
}

// A packet is a frame on its way through the datapath.
type packet struct {
	frame    []byte
	metadata map[uint16]odp.Key
	tunnel   *odp.Tunnel // for outputs
	cut      int         // length for the next output; zero means the whole frame
	ct       association
}

func (p *packet) setMetadata(keys ...odp.Key) {
	for _, key := range keys {
		p.metadata[keyType(key)] = key
	}
}

func (p packet) clone() packet {
	p.frame, p.metadata = slices.Clone(p.frame), maps.Clone(p.metadata)
	return p
}

func (p packet) key() odp.KeyData {
	keys := parse(p.frame).keys
	for _, typ := range slices.Sorted(maps.Keys(p.metadata)) {
		keys = append(keys, p.metadata[typ])
	}
	return Key(keys...)
}

// emit returns a copy of the frame, and applies a pending truncation.
func (p *packet) emit() []byte {
	frame := slices.Clone(p.frame)
	if p.cut > 0 {
		frame, p.cut = frame[:min(p.cut, len(frame))], 0
	}
	return frame
}

// A pipeline processes one injected frame. The caller holds the kernel's lock.
type pipeline struct {
	kernel   *Kernel
	datapath *datapath
	in       uint32
	lookups  int
	result   Result
}

func (r *pipeline) lookup(p packet) error {
	r.lookups++
	if r.lookups > maxLookups {
		return errors.New("odptest: recirculation loop")
	}
	d, key := r.datapath, p.key()
	found, err := d.flows.lookup(key)
	if err != nil {
		return err
	}
	if found == nil {
		r.result.Missed = true
		r.kernel.miss(d, r.in, p.frame, key)
		return nil
	}
	d.hit++
	found.count(len(p.frame))
	actions, err := odp.ActionData(found.actions).Actions()
	if err != nil {
		return fmt.Errorf("odptest: %w", err)
	}

	err = r.execute(&p, actions)
	if errors.Is(err, errZoneFull) {
		return nil // the packet is dropped, but a flow that recirculated it continues
	}
	return err
}

func (r *pipeline) execute(p *packet, actions []odp.Action) (err error) {
	branch := func(actions []odp.Action) error {
		c := p.clone()
		return r.execute(&c, actions)
	}
	for _, action := range actions {
		supported := true
		switch a := action.(type) {
		case odp.Output:
			r.output(p, uint32(a))
		case odp.Userspace:
			r.userspace(p, a)
		case odp.Drop:
			return nil
		case odp.Meter:
			if m := r.datapath.meters.find(uint32(a)); m != nil && !m.admit(len(p.frame)) {
				return nil
			}
		case odp.Recirc:
			c := p.clone()
			c.setMetadata(odp.RecircID(a))
			err = r.lookup(c)
		case odp.CT:
			err = r.kernel.track(p, a)
		case odp.CTClear:
			p.untrack()
		case odp.Clone:
			err = branch(a)
		case odp.Sample:
			supported = a.Probability == 0
			if a.Probability == math.MaxUint32 {
				supported, err = true, branch(a.Actions)
			}
		case odp.CheckPktLen:
			if p.untaggedLen() > int(a.Len) {
				err = branch(a.Greater)
			} else {
				err = branch(a.LessEqual)
			}
		case odp.DecTTL:
			if !p.decrementTTL() {
				return branch(a)
			}
		default:
			supported = p.modify(action)
		}
		if !supported {
			return fmt.Errorf("odptest: action %v is not supported", action)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *pipeline) output(p *packet, port uint32) {
	v, out := r.datapath.ports[port], Output{Frame: p.emit()}
	if v == nil {
		return
	}
	if v.isTunnel() {
		out.Tunnel = p.tunnel
		if out.Tunnel == nil {
			return // a tunnel port drops a frame that has no destination
		}
	}
	out.Port = v.name
	r.result.Outputs = append(r.result.Outputs, out)
}

func (r *pipeline) userspace(p *packet, a odp.Userspace) {
	d, pid := r.datapath, a.PID
	if d.features&odp.PerCPU != 0 && len(d.cpuPIDs) >= 4 {
		pid = binary.NativeEndian.Uint32(d.cpuPIDs)
	}
	r.kernel.upcall(d, pid, odp.Upcall{Kind: odp.ActionUpcall, Key: p.key(), Packet: p.emit(), Userdata: a.Data})
}

func (p *packet) tagged() bool {
	return len(p.frame) >= ethernetLen+4 && isVLAN(odp.EtherType(be16(p.frame[12:])))
}

func (p *packet) untaggedLen() int {
	if p.tagged() {
		return len(p.frame) - 4
	}
	return len(p.frame)
}

// decrementTTL returns false if the TTL has run out.
func (p *packet) decrementTTL() bool {
	for _, key := range untag(parse(p.frame).keys) {
		switch ip := key.(type) {
		case odp.IPv4:
			if ip.TTL <= 1 {
				return false
			}
			ip.TTL--
			setHeader(p.frame, ip, nil)
		case odp.IPv6:
			if ip.HopLimit <= 1 {
				return false
			}
			ip.HopLimit--
			setHeader(p.frame, ip, nil)
		}
	}
	return true
}

// modify applies an action that changes the packet, and reports whether the action is supported.
func (p *packet) modify(action odp.Action) bool {
	switch a := action.(type) {
	case odp.Trunc:
		p.cut = int(a)
	case odp.PushVLAN:
		tci := a.TCI &^ odp.Tag(0, 0)
		p.frame = slices.Insert(p.frame, 12, byte(a.Type>>8), byte(a.Type), byte(tci>>8), byte(tci))
	case odp.PopVLAN:
		if p.tagged() {
			p.frame = slices.Delete(p.frame, 12, 16)
		}
	case odp.Set:
		return p.set(a.Key, nil)
	case odp.SetMasked:
		return p.set(a.Value(), a.Mask())
	default:
		return false
	}
	return true
}

func (p *packet) set(value, mask odp.Key) bool {
	switch v := value.(type) {
	case odp.Tunnel:
		p.tunnel = &v
	case odp.SkbMark, odp.Priority:
		p.metadata[keyType(v)] = overwrite(p.metadata[keyType(v)], v, mask)
	case odp.Ethernet, odp.IPv4, odp.IPv6, odp.TCP, odp.UDP:
		p.rewrite(value, mask)
	default:
		return false
	}
	return true
}

// rewrite changes a header. A packet whose addresses or ports change no longer belongs to its
// connection, although it keeps its conntrack keys.
func (p *packet) rewrite(value, mask odp.Key) {
	if p.ct.conn == nil {
		setHeader(p.frame, value, mask)
		return
	}

	before, _ := parseIP(p.frame)
	setHeader(p.frame, value, mask)
	after, _ := parseIP(p.frame)
	if after.tuple != before.tuple {
		p.ct = association{}
	}
}
