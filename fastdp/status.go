package fastdp

import (
	"cmp"
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// Status returns the present state of the datapath.
func (d *Datapath) Status() snapshot.Datapath {
	ds := d.backendStatus()
	st := snapshot.Datapath{
		Running: ds.Running, Problem: ds.Problem, Name: d.cfg.Name, Bridge: d.cfg.Bridge, MTU: d.cfg.MTU, Links: len(d.links.All()),
		Flows: ds.Flows, Kernel: ds.Kernel, Masks: ds.Masks, Counts: ds.Counts,
	}
	for _, h := range ds.Handlers {
		st.Readers = append(st.Readers, snapshot.Reader(h))
	}
	for _, p := range slices.SortedFunc(maps.Values(d.translator.Ports.Load().ByNumber), byNumber) {
		port := snapshot.Port{Number: p.Number, Name: p.Name, Role: p.Role.String(), UDP: p.UDP}
		if p.Role == translate.RoleTunnel {
			port.Offloads = d.offloads.Describe(p.Name)
		}
		st.Ports = append(st.Ports, port)
	}
	for name, n := range map[string]uint64{
		"offload_tests": d.tests.passed.Load(), "offload_tests_failed": d.tests.failed.Load(), "offload_tests_unable": d.tests.skipped.Load(),
		"repairs": d.offloads.Repairs(),
	} {
		if n > 0 {
			st.Counts[name] += n
		}
	}
	return st
}

func byNumber(a, b translate.Port) int { return cmp.Compare(a.Number, b.Number) }
