package odptest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/odp"
)

// Connections describes the whole state of the conntrack table.
func (k *Kernel) Connections() string {
	var lines []string
	k.with(func() {
		for _, c := range k.conntrack.connections {
			lines = append(lines, fmt.Sprint(*c))
		}
	})
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// Incomplete reports whether the fake has failed to run the actions of an executed packet.
func (k *Kernel) Incomplete() (failed bool) {
	k.with(func() { failed = k.conntrack.incomplete != nil })
	return failed
}

// Timeouts returns the remaining lifetime of each connection, in no particular order.
func (k *Kernel) Timeouts() (list []time.Duration) {
	k.with(func() {
		for _, c := range k.conntrack.connections {
			list = append(list, time.Until(c.expires))
		}
	})
	return list
}

// Covering returns the number of flows that cover the key of a match, and how many of them have a UFID.
func (k *Kernel) Covering(dp odp.Index, m odp.Match) (flows, withUFID int) {
	complete, _ := m.Complete()
	key, _ := flatten(odp.EncodeKeys(complete), false)
	k.with(func() {
		if d := k.dps[int32(dp)]; d != nil {
			for _, f := range d.flows.matching(key) {
				if flows++; f.ufid != nil {
					withUFID++
				}
			}
		}
	})
	return flows, withUFID
}
