package odptest_test

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/overweave/overweave/odp"
)

func listFlows(s side, dp string, o odp.DumpOptions) (string, error) {
	return describeAll(s.Flows(s.ctx, s.index(dp), o), describeFlow)
}

func describeAll[T any](list iter.Seq2[T, error], describe func(T) string) (string, error) {
	var lines []string
	for object, err := range list {
		if err != nil {
			return "", err
		}
		lines = append(lines, describe(object))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n"), nil
}

func describeDatapath(d odp.Datapath) string {
	return fmt.Sprintf("%s: features %#x, sockets %v, cache %d, %d flows", d.Name, d.Features, d.UpcallPIDs, d.MasksCache, d.Stats.Flows)
}

func describeVport(v odp.Vport) string {
	return fmt.Sprintf("%s: number %d, %v, sockets %v, UDP port %d, GBP %t", v.Name, v.Number, v.Type, v.UpcallPIDs, v.DstPort, v.GBP)
}

func describeFlow(f odp.Flow) string {
	return fmt.Sprintf("%v %s, has key %t, omits actions %t, %v", f.UFID, examined(f.Match), len(f.Match) > 0, f.ActionsOmitted, f.Actions)
}

// examined describes the bits that a match examines.
func examined(m odp.Match) []string {
	var parts []string
	for _, f := range m {
		if inner, ok := f.Inner(); ok {
			if list := examined(inner); len(list) > 0 {
				parts = append(parts, fmt.Sprint("encap", list))
			}
			continue
		}
		switch mask := f.Mask().(type) {
		case nil:
		case odp.Tunnel:
			t, _ := f.Value().(odp.Tunnel)
			t.ID, t.TTL, t.Flags = t.ID&mask.ID, t.TTL&mask.TTL, t.Flags&mask.Flags
			if mask.SrcPort == 0 { // the generator's partial masks have no other fields
				t = odp.Tunnel{ID: t.ID, TTL: t.TTL, Flags: t.Flags}
			}
			parts = append(parts, odp.Match{odp.Masked(t, mask)}.String())
		case odp.NSH:
			parts = append(parts, f.Value().String()) // the generator matches it exactly
		default:
			parts = append(parts, fmt.Sprint(odp.SetBits(f.Value(), mask).Value(), "/", mask))
		}
	}
	slices.Sort(parts)
	return parts
}
