package driver

import (
	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// Problem returns why the datapath does not run; "" if it does.
func (d *Driver) Problem() string {
	if p := d.problem.Load(); p != nil {
		return *p
	}
	return ""
}

// Status returns the present state, without the configuration, the ports and the links.
func (d *Driver) Status() snapshot.Datapath {
	st := snapshot.Datapath{Problem: d.Problem(), Flows: map[string]int{}, Counts: d.count.all()}
	if s := d.running.Load(); s != nil {
		st.Running, st.Readers = true, s.handlers.status()
	}
	d.flows.Each(func(k translate.FlowKey, _ *flowtable.Entry) { st.Flows[k.Kind.String()]++ })
	if dp := d.count.kernel.Load(); dp != nil {
		st.Kernel, st.Masks = dp.Stats, int(dp.Masks.Masks)
	}
	return st
}
