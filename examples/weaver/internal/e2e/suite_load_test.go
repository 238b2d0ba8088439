package e2e

import (
	"os"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/rig/steady"
	"github.com/overweave/overweave/mesh/overlay"
)

// idleVariable says that nothing else runs on the machine, so that even a guest kernel keeps its timers.
const idleVariable = "OVERWEAVE_IDLE"

func inBusyGuest() bool { return lab.InGuest() && os.Getenv(idleVariable) == "" }

// A loadWatcher finds out whether the daemons of a cluster have lacked CPU time. A daemon that stalls for
// half a second looks like a failed path, and the failover loses frames and moves routes, with or without a restart.
type loadWatcher struct {
	cluster *pathCluster
	signs   map[string]uint64 // how often each daemon has shown signs of overload, by its log file
}

func newLoadWatcher(c *pathCluster) *loadWatcher {
	w := &loadWatcher{cluster: c, signs: map[string]uint64{}}
	w.overloaded()
	return w
}

// promised returns the results that a restart of the given duration must not have disturbed. Lookups, services
// and access lists are always among them.
func (w *loadWatcher) promised(report steady.Report, restart time.Duration) steady.Report {
	const standbyWaits = 2 * time.Second
	overloaded := w.overloaded()
	inUserSpace := !w.cluster.path.inKernel()
	return slices.DeleteFunc(slices.Clone(report), func(r steady.Result) bool {
		var exempt bool
		switch {
		case r.Kind == steady.Ping:
			exempt = overloaded || inUserSpace && restart > overlay.RestartTimeout
		case strings.HasSuffix(r.Name, routedFlow):
			exempt = overloaded || inUserSpace && restart > standbyWaits
		}
		if exempt && !r.Flawless() {
			w.cluster.t.Log("not judged, because the machine was too slow:", r)
		}
		return exempt
	})
}

// overloaded reports whether a daemon has declared a healthy path down since the previous call, or CoDel has
// dropped a frame. The daemons in a guest share one slow CPU, and can stall without either sign.
func (w *loadWatcher) overloaded() bool {
	found := inBusyGuest()
	for _, h := range w.cluster.hosts() {
		log, err := os.ReadFile(h.log)
		require.NoError(h.t, err)
		report := h.report()
		signs := uint64(strings.Count(string(log), "path to peer down")) + report.Switch.PortQueue.Dropped
		for _, conn := range report.Router.Connections {
			signs += conn.Link.Queue.Dropped
		}
		found = found || signs > w.signs[h.log]
		w.signs[h.log] = signs
	}
	return found
}
