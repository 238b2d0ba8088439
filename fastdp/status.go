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
	st := d.driver.Status()
	st.Name = d.cfg.Name
	st.Bridge = d.cfg.Bridge
	st.MTU = d.cfg.MTU
	st.Links = len(d.links.All())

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
