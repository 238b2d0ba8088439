package status

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/pagetest"
)

const referenceIntro = `# Metrics

The daemon serves Prometheus metrics at ~/metrics~ on its control socket, and on the addresses given
by ~--metrics-addr~ and ~--status-addr~:

    weaver set --metrics-addr 127.0.0.1:6786
    curl -s http://127.0.0.1:6786/metrics

Metrics that start with ~weave_~ or ~weavenpc_~ have the same names as in Weave Net, so existing
dashboards keep working. A service that is disabled has no series. The standard ~go_~ and ~process_~
metrics are served as well. [examples/weaver/monitoring](../../examples/weaver/monitoring) has a
dashboard and alert rules.

Unless the table names a type, a metric that ends in ~_total~ is a counter, and any other metric is a gauge.

`

// TestReference checks that docs/reference/metrics.md matches a scrape of a daemon with every feature in use.
func TestReference(t *testing.T) {
	var r api.Report
	fill(reflect.ValueOf(&r).Elem())
	r.Router.Name++ // fill gives all peers the same name, and there is no path to this host itself
	r.Switch.Paths[0].Best.RTT = 1
	r.Presence[0].State = "present"
	r.Presence[0].Since = time.Now()
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector{func(api.Query) api.Report { return r }})
	families, err := registry.Gather()
	require.NoError(t, err)

	page := strings.ReplaceAll(referenceIntro, "~", "`") + pagetest.TableHeader("Metric and labels", "Description")
	for _, family := range families {
		var labels []string
		for _, label := range family.Metric[0].Label {
			labels = append(labels, label.GetName())
		}
		series := "`" + family.GetName() + "`"
		if len(labels) > 0 {
			series = "`" + family.GetName() + "{" + strings.Join(labels, ",") + "}`"
		}

		implied := "gauge"
		if strings.HasSuffix(family.GetName(), "_total") {
			implied = "counter"
		}
		if kind := strings.ToLower(family.GetType().String()); kind != implied {
			series += " (" + kind + ")"
		}

		page += pagetest.TableRow(series, family.GetHelp())
	}

	source, err := os.ReadFile("metrics.go")
	require.NoError(t, err)
	for _, match := range regexp.MustCompile(`describe\("(\w+)"`).FindAllSubmatch(source, -1) {
		require.Regexp(t, "`"+string(match[1])+"[`{]", page, "the report in this test produces no %s", match[1])
	}
	pagetest.CheckPage(t, "../../../../docs/reference/metrics.md", page)
}
