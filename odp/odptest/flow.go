package odptest

import (
	"encoding/binary"
	"errors"
	"syscall"

	"github.com/overweave/overweave/odp/internal/nla"
)

// Values of enum ovs_flow_attr, and the bits of flowOmit.
const (
	flowKey     = 1
	flowActions = 2
	flowStats   = 3
	flowUsed    = 5
	flowClear   = 6
	flowMask    = 7
	flowUFID    = 9
	flowOmit    = 10

	omitKey, omitMask, omitActions = 1, 2, 4
)

// flow answers a request of the flow family. Like Linux, it validates the request before it looks for
// the datapath.
func (k *Kernel) flow(r request) (out [][]byte, errno syscall.Errno) {
	key, mask, err := r.parseFlow()
	if err != nil {
		return nil, r.refuse(syscall.EINVAL, err.Error())
	}
	d := k.dps[r.dp]
	if d == nil {
		return nil, syscall.ENODEV
	}
	encode := func(f *flow) []byte {
		return k.object(r, func(m *nla.Encoder) { f.append(m, number(r.attrs[flowOmit])) }, d.index)
	}
	ufid := r.attrs[flowUFID]
	switch {
	case r.dump:
		for _, f := range d.flows.all() {
			out = append(out, encode(f))
		}
		return out, 0
	case key == nil && ufid == nil && r.cmd == cmdDel:
		d.flows = table{}
		return nil, 0
	case key == nil && ufid == nil:
		return nil, syscall.EINVAL
	}
	f := d.flows.byName[flowName(ufid, key)]
	if r.cmd == cmdNew {
		if f, errno = d.flows.put(r, key, mask); errno != 0 {
			return nil, errno
		}
	}
	if f == nil {
		return nil, syscall.ENOENT
	}
	if actions := r.attrs[flowActions]; actions != nil && (r.cmd == cmdNew || r.cmd == cmdSet) {
		f.actions = actions
	}
	if r.attrs[flowClear] != nil {
		f.packets, f.bytes = 0, 0
		f.used = 0
	}
	if r.cmd == cmdDel {
		d.flows.remove(f)
	}
	return r.echoed(encode(f))
}

// parseFlow returns the key and the mask of a request, or an error if they or the actions are invalid.
// The key is nil for a request without a match. The mask is nil if the command ignores it.
func (r request) parseFlow() (key, mask fields, err error) {
	actions, hasKey := r.attrs[flowActions], r.attrs[flowKey] != nil
	switch {
	case r.cmd == cmdNew && actions == nil:
		return nil, nil, errors.New("a new flow needs a list of actions")
	case !hasKey && actions != nil:
		return nil, nil, errors.New("actions need a match")
	case !hasKey:
		return nil, nil, nil
	}
	key, ok := parseKey(r.attrs[flowKey])
	if !ok {
		return nil, nil, errors.New("the match has an invalid value, or an invalid combination of headers")
	}
	if r.cmd == cmdGet || r.cmd == cmdDel {
		return key, nil, nil
	}
	if mask, ok = parseMask(r.attrs[flowMask], key); !ok {
		return nil, nil, errors.New("the match has an invalid mask")
	}
	if actions != nil {
		err = checkActions(actions, key.masked(mask))
	}
	return key, mask, err
}

// put returns the flow whose actions a request for a new flow sets. It inserts that flow if necessary.
//
// Linux detects an overlap only by looking up the unmasked key of the new flow as if it were a packet.
// A new flow may therefore cover an existing flow, but must not be covered by it.
func (t *table) put(r request, key, mask fields) (*flow, syscall.Errno) {
	ufid := r.attrs[flowUFID]
	existing := t.byName[flowName(ufid, key)]
	if existing == nil {
		if found := t.matching(key); len(found) > 0 {
			existing = found[0]
		}
	}
	switch {
	case existing == nil:
		f := &flow{key: r.attrs[flowKey], mask: r.attrs[flowMask], ufid: ufid}
		t.insert(f, key, mask)
		return f, 0
	case r.create:
		return nil, r.refuse(syscall.EEXIST, "an existing flow has the same identity, or covers the match")
	case existing.ufid == nil:
		existing = t.byName[flowName(nil, key)]
	case existing.maskedID != key.id():
		// Linux keeps only the masked key of a flow with a UFID, and compares it with the unmasked new key.
		existing = nil
	}
	if existing == nil {
		return nil, r.refuse(syscall.ENOENT, "an existing flow covers the match or has the UFID, but its key differs")
	}
	return existing, 0
}

func (f *flow) append(m *nla.Encoder, omit uint32) {
	if f.ufid != nil {
		m.Bytes(flowUFID, f.ufid)
	}
	if f.ufid == nil || omit&omitKey == 0 {
		m.Bytes(flowKey, f.key)
	}
	if omit&omitMask == 0 {
		m.Bytes(flowMask, f.mask)
	}
	if f.packets > 0 {
		stats := m.Begin(flowStats)
		m.B = binary.NativeEndian.AppendUint64(m.B, f.packets)
		m.B = binary.NativeEndian.AppendUint64(m.B, f.bytes)
		m.End(stats)
	}
	if f.used > 0 {
		m.Bytes(flowUsed, binary.NativeEndian.AppendUint64(nil, uint64(f.used.Milliseconds())))
	}
	if omit&omitActions == 0 {
		m.Bytes(flowActions, f.actions)
	}
}
