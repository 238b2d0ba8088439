package odptest

import (
	"encoding/binary"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/rig/odptap"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/internal/fakefamily"
	"github.com/overweave/overweave/odp/internal/nla"
)

// Numbers of the families.
const (
	famDatapath = fakefamily.Datapath
	famVport    = fakefamily.Vport
	famFlow     = fakefamily.Flow
	famPacket   = fakefamily.Packet
	famMeter    = fakefamily.Meter
	famLimit    = fakefamily.Limit
	controller  = 16
)

// Commands.
const (
	cmdNew = 1 + iota
	cmdDel
	cmdGet
	cmdSet

	cmdExecute = 3
)

// Kernel is a fake kernel with one network namespace. Create it with [New]. It starts no goroutines
// and need not be closed. Its methods are safe for concurrent use.
type Kernel struct {
	tapField // set only by Overweave's own simulations

	mu       sync.Mutex
	absent   bool
	nextPort uint32
	nextDP   int32
	sockets  map[uint32]*socket
	dps      map[int32]*datapath
	devices  map[string]tunnel // the devices that were created with rtnetlink; all are up
	limits   map[int32]uint32  // of connections, by zone; always has odp.DefaultZone
	executed []execution
	network  *Network   // nil if tunnels are not connected
	leaving  []tunneled // packets sent to tunnels, for the network

	conntrack conntrack

	refusals   []syscall.Errno
	lost       int
	stale      int
	interrupts int
	unknown    bool
	requests   int
}

type tapField = odptap.Carrier

// Packet records the arguments of a successful call of [odp.Conn.Execute].
type Packet struct {
	Datapath odp.Index
	Packet   []byte
	Key      odp.KeyData
	Actions  odp.ActionData
}

// New returns a kernel without datapaths.
func New() *Kernel {
	return &Kernel{
		nextPort: 1000, nextDP: 5, sockets: make(map[uint32]*socket), dps: make(map[int32]*datapath),
		devices: make(map[string]tunnel), limits: map[int32]uint32{odp.DefaultZone: 0},
		conntrack: conntrack{connections: make(map[connectionID]*connection)},
	}
}

// Dial opens a netlink socket to the fake kernel. Use it as [odp.Config.Dial].
func (k *Kernel) Dial(o odp.SocketOptions) (odp.Socket, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.nextPort++
	s := newSocket(k, k.nextPort, o)
	k.sockets[s.port] = s
	return s, nil
}

// RemoveModule simulates a kernel without the openvswitch module, so that later calls of [odp.Open]
// fail with [odp.ErrNotSupported]. Open connections keep working.
func (k *Kernel) RemoveModule() { k.with(func() { k.absent = true }) }

// Refuse makes the next requests fail with the given errors, one error for each request. An error of 0
// lets that request proceed as usual. The requests that [odp.Open] sends are not affected.
func (k *Kernel) Refuse(errs ...syscall.Errno) {
	k.with(func() { k.refusals = append(k.refusals, errs...) })
}

// LoseReplies silently drops the responses to the next n requests. The requests still take effect.
func (k *Kernel) LoseReplies(n int) { k.with(func() { k.lost += n }) }

// SendStale precedes the response to each of the next n requests with the acknowledgement of an
// earlier request.
func (k *Kernel) SendStale(n int) { k.with(func() { k.stale += n }) }

// InterruptDumps marks the next n dumps as interrupted by a concurrent change.
func (k *Kernel) InterruptDumps(n int) { k.with(func() { k.interrupts += n }) }

// SendUnknown simulates a newer kernel: from now on, every datapath, vport and flow in a response has
// an additional attribute of the unknown type 99.
func (k *Kernel) SendUnknown() { k.with(func() { k.unknown = true }) }

// Requests returns the number of netlink requests that the kernel has received, including failed
// requests.
func (k *Kernel) Requests() (n int) {
	k.with(func() { n = k.requests })
	return n
}

// Executed returns the packets that [odp.Conn.Execute] and batches have passed to the kernel, in
// order.
func (k *Kernel) Executed() (out []Packet) {
	k.with(func() {
		for _, e := range k.executed {
			if !e.fromTunnel {
				out = append(out, e.Packet)
			}
		}
	})
	return out
}

// Hit adds one packet of the given length to the statistics of the flow with a UFID. It reports
// whether the flow exists.
func (k *Kernel) Hit(dp odp.Index, id odp.UFID, bytes int) (ok bool) {
	k.with(func() {
		d := k.dps[int32(dp)]
		if d == nil {
			return
		}
		f := d.flows.byName[flowName([]byte(id), nil)]
		ok = f != nil
		if ok {
			f.count(bytes)
		}
	})
	return ok
}

// SetLastUse sets [odp.FlowStats.Used] of a flow, which is identified by f.UFID or else by f.Match. Use it
// to test the eviction of idle flows. The counters do not change. Like Linux, the fake reports whole
// milliseconds, and zero means that the flow has never been used.
//
// The next packet of the flow sets the time to [odp.MonotonicTime]. That clock starts at boot, and a
// testing/synctest bubble does not affect it. To test long idle times, let the test choose the time that
// your code passes to [odp.FlowStats.Idle], as the example does.
//
// The error matches os.ErrNotExist if the flow does not exist.
func (k *Kernel) SetLastUse(dp odp.Index, f odp.Flow, used time.Duration) error {
	if used < 0 {
		return fmt.Errorf("odptest: set last use to %v: the time is before boot; choose a later current time for the test", used)
	}

	name := flowName([]byte(f.UFID), nil)
	if f.UFID == "" {
		match, err := f.Match.Complete()
		if err != nil {
			return fmt.Errorf("odptest: set last use: %w", err)
		}
		key, _ := parseKey(odp.EncodeKeys(match)) // no flow has an invalid key
		name = flowName(nil, key)
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	d := k.dps[int32(dp)]
	if d == nil || d.flows.byName[name] == nil {
		return fmt.Errorf("odptest: set last use: no such flow in datapath %d: %w", dp, syscall.ENOENT)
	}
	d.flows.byName[name].used = used
	return nil
}

// Miss sends an upcall for a packet, as if the port had received it and no flow had matched. It does
// not consult the flows. Build the key with [Key]. Miss reports whether the upcall was delivered,
// which requires an upcall socket with room in its queue.
func (k *Kernel) Miss(dp odp.Index, port uint32, packet []byte, key odp.KeyData) (delivered bool) {
	k.with(func() {
		if d := k.dps[int32(dp)]; d != nil {
			delivered = k.miss(d, port, packet, key)
		}
	})
	return delivered
}

// miss counts a packet that matched no flow, and sends it to the port's socket. The caller holds mu.
func (k *Kernel) miss(d *datapath, port uint32, packet []byte, key odp.KeyData) (delivered bool) {
	d.missed++
	var pids []byte
	if d.features&odp.PerCPU != 0 {
		pids = d.cpuPIDs
	} else if v := d.ports[port]; v != nil {
		pids = v.pids
	}
	pid := number(pids[:min(len(pids), 4)]) // 0 if the list is empty, and no socket has that ID
	return k.upcall(d, pid, odp.Upcall{Kind: odp.MissUpcall, Key: key, Packet: packet})
}

// upcall sends a packet to a socket, or counts it as lost. The caller holds mu.
func (k *Kernel) upcall(d *datapath, pid uint32, u odp.Upcall) (delivered bool) {
	m := begin(famPacket, 0, 0, uint8(u.Kind), d.index)
	m.Bytes(2, u.Key)
	m.Bytes(1, u.Packet)
	if u.Userdata != nil {
		m.Bytes(4, u.Userdata)
	}
	s := k.sockets[pid]
	delivered = s != nil && s.deliver(finish(m))
	if !delivered {
		d.lost++
	}
	return delivered
}

// Key encodes keys as a flow key for [Kernel.Miss]. It adds no headers.
func Key(keys ...odp.Key) odp.KeyData {
	var m odp.Match
	for _, k := range keys {
		m = append(m, odp.Any(k))
	}
	return odp.EncodeKeys(m)
}

func (k *Kernel) with(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
}

// header returns an encoder with a netlink header.
func header(typ, flags uint16, seq, pid uint32) *nla.Encoder {
	e := &nla.Encoder{}
	e.B = binary.NativeEndian.AppendUint32(e.B, 0)
	e.B = binary.NativeEndian.AppendUint16(e.B, typ)
	e.B = binary.NativeEndian.AppendUint16(e.B, flags)
	e.B = binary.NativeEndian.AppendUint32(e.B, seq)
	e.B = binary.NativeEndian.AppendUint32(e.B, pid)
	return e
}

// begin returns an encoder with the headers of a message of the datapath's families.
func begin(typ uint16, seq, pid uint32, cmd uint8, dp int32) *nla.Encoder {
	e := header(typ, 0, seq, pid)
	e.B = append(e.B, cmd, 1, 0, 0)
	e.B = binary.NativeEndian.AppendUint32(e.B, uint32(dp))
	return e
}

func finish(e *nla.Encoder) []byte {
	binary.NativeEndian.PutUint32(e.B, uint32(len(e.B)))
	for len(e.B)%4 != 0 {
		e.B = append(e.B, 0)
	}
	return e.B
}
