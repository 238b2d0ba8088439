package check

import (
	"context"

	"github.com/overweave/overweave/examples/weaver/internal/netmanager"
)

// checkManagers warns if a network manager configures the devices of the running daemon.
func checkManagers(_ context.Context, c *Config) (list []Result) {
	for _, f := range netmanager.Inspect(c.Bridge) {
		r := Result{Check: "devices", State: OK, Text: f.String(), Fix: f.Fix, Detail: f.Risk}
		if len(f.Managed) > 0 {
			r.State = Warning
		}
		list = append(list, r)
	}
	return list
}
