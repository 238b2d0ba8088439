package metrics

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// WriteText writes samples in the Prometheus text exposition format, version 0.0.4. The samples may be
// in any order, but no two samples may have the same name and labels.
func WriteText(w io.Writer, samples []Sample) error {
	samples = slices.Clone(samples)
	slices.SortStableFunc(samples, func(a, b Sample) int { return cmp.Compare(a.Name, b.Name) })
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)
	b := bufio.NewWriter(w)
	for i, s := range samples {
		if i == 0 || s.Name != samples[i-1].Name {
			kind := "gauge"
			if s.Counter {
				kind = "counter"
			}
			fmt.Fprintf(b, "# TYPE %s %s\n", s.Name, kind)
		}
		var labels []string
		for _, name := range slices.Sorted(maps.Keys(s.Labels)) {
			labels = append(labels, name+`="`+escape.Replace(strings.ToValidUTF8(s.Labels[name], "\uFFFD"))+`"`)
		}
		series := s.Name
		if labels != nil {
			series += "{" + strings.Join(labels, ",") + "}"
		}
		fmt.Fprintln(b, series, strconv.FormatFloat(s.Value, 'f', -1, 64))
	}
	return b.Flush()
}
