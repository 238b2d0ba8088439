package trace

import (
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// Write writes the result as text: the summary first, then a table of the path.
func (r Result) Write(out io.Writer) error {
	r = escape.Strings(r)
	to := r.To.String()
	if r.Service != "" {
		to = "service " + r.Service + " -> " + to
	}
	if r.Route.IsValid() {
		to = fmt.Sprintf("%s (route %s, gateway %s)", to, r.Route, r.To.Host)
	}
	fmt.Fprintf(out, "%s\n\n%s -> %s, %s\n", r.Summary, r.From, to, r.Protocol)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "  host\tpoint\tname\tsent\tanswer\tdecision")
	for _, h := range r.Hops {
		if h.Silent != "" {
			fmt.Fprintf(table, "  %s\t\t\t\t\t%s\n", h.Host, h.Silent)
		}
		for i, p := range h.Points {
			host := h.Host
			if i > 0 {
				host = ""
			}
			text := p.Text
			if p.Fault != "" {
				text = "DROPPED: " + p.Fault
			}
			fmt.Fprintf(table, "  %s\t%s\t%s\t%s\t%s\t%s\n", host, p.Kind, p.Name, p.time(p.Sent), p.time(p.Answered), text)
		}
	}
	return table.Flush()
}

// time formats a time, as "-" if the packet was not seen, and as "" if it could not be.
func (p Point) time(d time.Duration) string {
	switch {
	case !p.Visible:
		return ""
	case d < 0:
		return "-"
	}
	return milliseconds(d)
}

func milliseconds(d time.Duration) string {
	return fmt.Sprintf("%.2f ms", float64(d)/float64(time.Millisecond))
}
