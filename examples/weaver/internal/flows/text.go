package flows

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/fastdp/flowlog"
)

// Table prints records in columns. A column widens when a record needs more room, and keeps its width
// in later calls. The zero value is ready to use.
type Table struct{ widths []int }

// Write prints the records, and the header if they are the first records.
func (t *Table) Write(out io.Writer, records []flowlog.Record) error {
	var rows [][]string
	if t.widths == nil && len(records) > 0 {
		rows = [][]string{{"TIME", "SOURCE", "DESTINATION", "PORT", "SENT", "RECEIVED", "STATE", "DETAILS"}}
		t.widths = make([]int, len(rows[0]))
	}
	for _, r := range records {
		rows = append(rows, escape.Strings([]string{
			clock(r.End), endText(r.Source), endText(r.Destination), portText(r.Protocol, r.Destination.Port),
			size(r.Sent.Bytes), size(r.Received.Bytes), state(r), details(r),
		}))
	}
	for _, row := range rows {
		for i, cell := range row {
			t.widths[i] = max(t.widths[i], utf8.RuneCountInString(cell))
		}
	}
	for _, row := range rows {
		var line strings.Builder
		for i, cell := range row {
			fmt.Fprintf(&line, "%-*s  ", t.widths[i], cell)
		}
		if _, err := fmt.Fprintln(out, strings.TrimRight(line.String(), " ")); err != nil {
			return err
		}
	}
	return nil
}

// clock returns the local time, with the date if the time is not in the last 24 hours.
func clock(t time.Time) string {
	if time.Since(t) > 24*time.Hour {
		return t.Local().Format(time.DateTime)
	}
	return t.Local().Format(time.TimeOnly)
}

func endText(e flowlog.Endpoint) string {
	switch {
	case e.Namespace != "":
		return e.Namespace + "/" + e.Name
	case e.Name == "" && e.Host != "":
		return e.Addr.String() + " (" + e.Host + ")"
	}
	return cmp.Or(e.Name, e.Addr.String())
}

func portText(protocol uint8, port uint16) string {
	if port == 0 {
		return protocolName(protocol)
	}
	return protocolName(protocol) + "/" + strconv.Itoa(int(port))
}

func state(r flowlog.Record) string {
	switch {
	case r.Denied:
		return "denied"
	case !r.Replied && r.Received.Packets > 0:
		return "refused"
	case !r.Replied:
		return "no reply"
	case r.Open:
		return "open"
	}
	return "closed"
}

func details(r flowlog.Record) string {
	var parts []string
	if r.Service != (flowlog.Service{}) {
		parts = append(parts, "via "+cmp.Or(r.Service.Name, r.Service.Addr.String()))
	}
	for i, rule := range []flowlog.Rule{r.Egress, r.Ingress} {
		direction := []string{Egress, Ingress}[i]
		if rule.Action == denyAction {
			direction = "denied by " + direction
		}
		if rule.Policy == AllowFrom || rule.Policy == AllowTo {
			owner := []flowlog.Endpoint{r.Source, r.Destination}[i]
			parts = append(parts, fmt.Sprintf("no %s rule of %s matches%s", rule.Policy, endText(owner), nameText(r.DeniedName)))
		} else if rule.Number > 0 {
			parts = append(parts, fmt.Sprintf("%s rule %s of %s", direction, ruleText(rule.Number, rule.Name), rule.Policy))
		} else if rule.Policy != "" {
			parts = append(parts, fmt.Sprintf("no %s rule of %s matches", direction, rule.Policy))
		}
	}
	return strings.Join(parts, "; ")
}

func nameText(deniedName string) string {
	if deniedName == "" {
		return ""
	}
	return " the name " + deniedName
}

func ruleText(number int, name string) string {
	if name == "" {
		return strconv.Itoa(number)
	}
	return fmt.Sprintf("%d %q", number, name)
}

// size formats a number of bytes with decimal prefixes.
func size(bytes uint64) string {
	if bytes < 1000 {
		return fmt.Sprintf("%d B", bytes)
	}
	n, prefixes := float64(bytes)/1000, "kMGTPE"
	for ; n >= 999.95; n /= 1000 {
		prefixes = prefixes[1:]
	}
	return fmt.Sprintf("%.1f %cB", n, prefixes[0])
}

// WriteRules prints policy statistics as a table.
func WriteRules(out io.Writer, rules []api.RuleStats) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "POLICY\tDIRECTION\tRULE\tCONNECTIONS\tPACKETS\tBYTES")
	for _, r := range rules {
		rule := ruleText(r.Rule, r.Name)
		if r.Action == denyAction {
			rule += " denied"
		}
		if r.Rule == 0 {
			rule = "denied"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\n", escape.Line(r.Policy), escape.Line(r.Direction), rule, r.Connections, r.Packets, size(r.Bytes))
	}
	return w.Flush()
}
