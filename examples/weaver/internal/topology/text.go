package topology

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/traffic"
)

// WriteRates writes the host's traffic as tables by link, container and multicast group, largest
// first.
func (h Host) WriteRates(out io.Writer) error {
	h = escape.Strings(h)
	table := tabwriter.NewWriter(out, 10, 0, 2, ' ', 0)
	fmt.Fprintln(table, "LINK\tOVERLAY\tSENT\tRECEIVED\tLOSS\tROUND TRIP")
	for _, l := range sorted(slices.Concat(h.Links, h.Relayed), func(l Link) traffic.Rate { return l.Rate }) {
		name := cmp.Or(l.Nickname, l.Peer.String())
		cost := fmt.Sprintf("%.1f %%\t%.1f ms", l.Loss, l.RTT)

		// Relayed frames are counted on the link to the relay.
		switch {
		case strings.HasPrefix(l.Detour, "relayed") && l.RTT > 0:
			fmt.Fprintf(table, "%s\t%s\t-\t-\t%s\n", name, l.Detour, cost)
		case l.Detour != "" && !l.Works:
			fmt.Fprintf(table, "%s\t%s\t-\t-\t-\t-\n", name, l.Detour)
		default:
			fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", name, cmp.Or(l.Overlay, "none"), bits(l.Sent), bits(l.Received), cost)
		}
	}
	fmt.Fprintln(table, "\nCONTAINER\tADDRESS\tSENT\tRECEIVED")
	for _, c := range sorted(h.Containers, func(c Container) traffic.Rate { return c.Rate }) {
		var addrs []string
		for _, a := range c.Addresses {
			addrs = append(addrs, a.Addr().String())
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", c.Label(), strings.Join(addrs, " "), bits(c.Sent), bits(c.Received))
	}
	fmt.Fprintln(table, "\nMULTICAST GROUP\tFROM\tSENT")
	for _, t := range h.Talks {
		if t.To.IsMulticast() {
			fmt.Fprintf(table, "%s\t%s\t%s\n", t.To, t.From, bits(t.Bytes))
		}
	}
	return table.Flush()
}

// Label returns the container's first name, or else its ID. A runtime's 64-character ID is
// shortened to 12 characters.
func (c Container) Label() string {
	if len(c.Names) > 0 {
		return c.Names[0]
	}
	const short, long = 12, 64
	if len(c.ID) == long {
		return c.ID[:short]
	}
	return c.ID
}

func sorted[T any](list []T, rate func(T) traffic.Rate) []T {
	total := func(v T) uint64 { return rate(v).Sent + rate(v).Received }
	return slices.SortedStableFunc(slices.Values(list), func(a, b T) int { return -cmp.Compare(total(a), total(b)) })
}

// bits formats a number of bytes per second as a bit rate.
func bits(bytes uint64) string {
	rate := float64(bytes) * 8
	for _, unit := range []string{"bit/s", "kbit/s", "Mbit/s"} {
		if rate < 999.5 {
			return fmt.Sprintf("%.3g %s", rate, unit)
		}
		rate /= 1000
	}
	return fmt.Sprintf("%.3g Gbit/s", rate)
}
