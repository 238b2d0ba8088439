//go:build kubernetes

package addon_test

import (
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/rig/ordinary"
)

// TestOrdinaryDayKubeadmReset resets both nodes of a cluster while each has a pod, and builds a new cluster on them.
func TestOrdinaryDayKubeadmReset(t *testing.T) {
	r := newRig(t)
	day := ordinary.Begin(t, ordinary.Rebuild, "kubeadm reset")

	first := r.cluster()
	a, b := first.node("a", 1).start(withPassword), first.node("b", 2).start(withPassword)
	r.await(a, b)
	old := []*pod{a.pod("coredns"), b.pod("old")}
	old[0].reaches(old[1].addr)

	a.kubeadmReset()
	b.kubeadmReset()
	first.Stop()

	// As with kubeadm, the second node joins when the first node is ready.
	second := r.cluster()
	for _, sandbox := range old {
		m := second.join(sandbox.machine)
		began := time.Now()
		m.start(withPassword)
		sandbox.remove()
		r.await(m)
		day.Waited(m.name+" takes pods", time.Since(began))
	}

	web, db := a.schedule("web"), b.schedule("db")
	for _, p := range []*pod{web, db} {
		day.Call("start "+p.name, func() error {
			addrs, err := p.add("eth0", `"name": "weave"`)
			if err == nil {
				p.started(addrs...)
			}
			return err
		})
	}

	began := time.Now()
	web.reaches(db.addr)
	day.Waited("web reaches db", time.Since(began))

	day.Problems(a.name, a.lastingProblems())
	day.Problems(b.name, b.lastingProblems())
}

// lastingProblems returns the machine's problems, unless they end within a minute. A busy machine causes
// brief problems too, such as a link that falls back.
func (m *machine) lastingProblems() []string {
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Second) {
		var shown []string
		for _, p := range m.report().Problems {
			if !strings.Contains(p.Text, "portmap is missing") { // the rig installs no standard plugins
				shown = append(shown, p.Text)
			}
		}
		if len(shown) == 0 || time.Now().After(end) {
			return shown
		}
	}
}
