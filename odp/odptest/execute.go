package odptest

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"

	"github.com/overweave/overweave/internal/rig/odptap"
	"github.com/overweave/overweave/odp"
)

// An execution is a packet that a program has passed to [odp.Conn.Execute].
type execution struct {
	Packet
	result *Result // nil unless the fake has run all actions

	// fromTunnel marks a packet that the kernel has forwarded by itself. It has only a result.
	fromTunnel bool
}

// execute answers a request of the packet family.
func (k *Kernel) execute(r request) ([][]byte, syscall.Errno) {
	packet, has := r.attrs[1]
	key, hasKey := r.attrs[2]
	actions, hasActions := r.attrs[3]
	e := execution{Packet: Packet{odp.Index(r.dp), packet, key, actions}}
	if r.cmd != cmdExecute || !has || !hasKey || !hasActions {
		return nil, syscall.EINVAL
	}
	if err := checkExecute(e.Packet); err != nil {
		return nil, r.refuse(syscall.EINVAL, err.Error())
	}
	if k.dps[r.dp] == nil {
		return nil, syscall.ENODEV
	}

	// An upcall handler commits a connection by executing its first packet, so later packets depend
	// on the effects of these actions.
	if list, _ := e.Actions.Actions(); mayTrack(list) {
		result, err := k.run(e.Packet, list)
		switch {
		case errors.Is(err, errZoneFull):
			return nil, r.refuse(syscall.ENOMEM, "the conntrack zone has reached its limit")
		case err != nil:
			// Linux accepts the request, so the error must wait until a packet needs the table.
			if k.conntrack.incomplete == nil {
				k.conntrack.incomplete = fmt.Errorf("odptest: connections are unknown since a call of Execute: %w", err)
			}
		default:
			e.result = &result
		}
	}

	if tap := odptap.Of(&k.tapField); tap != nil {
		k.outputs(e, func(v *vport, t *odp.Tunnel, frame []byte) { tap(v.name, frame, t) })
		return nil, 0
	}

	k.executed = append(k.executed, e)
	k.sendOut(e)
	return nil, 0
}

// run applies actions to an executed packet, as [Kernel.Inject] applies the actions of a flow.
func (k *Kernel) run(x Packet, actions []odp.Action) (Result, error) {
	if _, raw := layer3Type(x.Key); raw {
		return Result{}, errors.New("odptest: a packet without an Ethernet header is not supported")
	}

	// Linux takes only the metadata from the key, and parses the headers from the frame.
	p := packet{frame: slices.Clone(x.Packet), metadata: maps.Clone(defaultMetadata)}
	keys, _ := x.Key.Keys() // checkExecute has decoded them
	for _, key := range keys {
		switch key.(type) {
		case odp.InPort, odp.RecircID, odp.SkbMark, odp.Priority, odp.Tunnel,
			odp.CTState, odp.CTZone, odp.CTMark, odp.CTLabels, odp.CTTupleIPv4, odp.CTTupleIPv6:
			p.setMetadata(key)
		}
	}

	in, _ := x.Key.InPort() // without an input port, upcalls go to the local port's socket
	run := pipeline{kernel: k, datapath: k.dps[int32(x.Datapath)], in: in}
	err := run.execute(&p, actions)
	return run.result, err
}

// layer3Type returns the EtherType of a key that says that its packet has no Ethernet header.
func layer3Type(key odp.KeyData) (typ odp.EtherType, ok bool) {
	_, ethernet := key.Ethernet()
	typ, hasType := key.EtherType()
	return typ, hasType && !ethernet
}

// outputs calls f for each frame that an executed packet has sent to a port. The caller holds mu.
func (k *Kernel) outputs(e execution, f func(v *vport, t *odp.Tunnel, frame []byte)) {
	if e.result != nil {
		for _, out := range e.result.Outputs {
			if _, v := k.portNamed(out.Port); v != nil {
				f(v, out.Tunnel, out.Frame)
			}
		}
		return
	}

	d := k.dps[int32(e.Datapath)]
	list, err := e.Actions.Actions()
	if d == nil || err != nil {
		return
	}
	var tunnel *odp.Tunnel
	for _, action := range list {
		switch a := action.(type) {
		case odp.Set:
			if t, ok := a.Key.(odp.Tunnel); ok {
				tunnel = &t
			}
		case odp.Output:
			if v := d.ports[uint32(a)]; v != nil {
				f(v, tunnel, e.Packet.Packet)
			}
		}
	}
}
