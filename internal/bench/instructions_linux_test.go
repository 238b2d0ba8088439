package main

import (
	"context"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
)

// These tests boot no counting guest, which would take a minute. "make test-instructions" does.

// countsOf returns a table in which ovs-esp has the given count for each load, and its reference another.
func countsOf(t *testing.T, reference, count float64) *table {
	rows, err := chooseRows("ovs-esp")
	require.NoError(t, err)
	require.Equal(t, []string{"vxlan-esp", "ovs-esp"}, namesOf(rows))

	counts := newOptions("test", 1, 1).newTable(countedFigures(), rows[0].mode, rows[1].mode)
	counts.Modes[0].add([]float64{reference, reference, reference})
	counts.Modes[1].add([]float64{count, count, count})
	counts.summarize()
	return counts
}

func TestRecordDetectsGrowth(t *testing.T) {
	file := filepath.Join(t.TempDir(), "record.json")
	require.NoError(t, recordOf(countsOf(t, 100, 120)).write(file))
	recorded, err := readRecord(file)
	require.NoError(t, err)

	for name, c := range map[string]struct {
		reference, count float64
		fails, notes     bool
	}{
		"the same counts":       {reference: 100, count: 120},
		"4 % more":              {reference: 100, count: 124.8},
		"6 % more":              {reference: 100, count: 127.2, fails: true},
		"a slower kernel":       {reference: 110, count: 132},
		"a faster kernel alone": {reference: 90, count: 120, fails: true},
		"an unprotected saving": {reference: 100, count: 110, notes: true},
	} {
		var notes strings.Builder
		err := recorded.check(&notes, recordOf(countsOf(t, c.reference, c.count)))
		require.Equal(t, c.fails, err != nil, "%s: %v", name, err)
		require.Equal(t, c.notes, notes.Len() > 0, name)
	}

	require.ErrorContains(t, record{}.check(io.Discard, recorded), "ovs-esp, byte: the record has no ratio")
}

func TestRecordCoversAllDaemons(t *testing.T) {
	recorded, err := readRecord("instructions.json")
	require.NoError(t, err)

	for _, row := range countedRows() {
		for _, load := range countedLoads() {
			require.Equal(t, row.weaverMode != "", recorded[row.name][load.name] > 0, "%s, %s", row.name, load.name)
		}
	}
}

func TestCountsTable(t *testing.T) {
	var text strings.Builder
	require.NoError(t, printCounts(newFlags("test"), &text, countsOf(t, 19.24, 37_960)))
	require.Regexp(t, "`vxlan-esp`: .* 19.2 \\| +1 \\|", text.String())
	require.Regexp(t, "`ovs-esp`: .* 38,000 \\| +1972.97 \\|", text.String())
}

func TestInstructionsRefusesBadArguments(t *testing.T) {
	for args, want := range map[string]string{
		"--only nothing":         "unknown row",
		"--only ovs --record x":  "needs all rows",
		"--check missing.json":   "no such file",
		"--check go.mod":         "read go.mod",
		"--weaver missing-build": "no such file",
	} {
		require.ErrorContains(t, runInstructions(t.Context(), strings.Fields(args), io.Discard), want)
	}
}

func TestTroubledLoadIsRefused(t *testing.T) {
	var flowing, waiting tally
	for range countedRounds {
		flowing.add(round{units: 40, busy: 40 * time.Millisecond})
		waiting.add(round{units: 40, busy: 40 * time.Millisecond, idle: 200 * time.Millisecond})
	}
	flowing.add(round{units: 40, busy: 40 * time.Millisecond, idle: time.Minute})

	require.NoError(t, noTunnel.check(pathCounters{drops: 1, daemons: 50 * time.Millisecond}, flowing, 1))
	require.ErrorIs(t, noTunnel.check(pathCounters{}, waiting, 1), errStalled)
	require.ErrorContains(t, noTunnel.check(pathCounters{drops: 50}, flowing, 1), "dropped 50 packets")
	require.ErrorContains(t, noTunnel.check(pathCounters{daemons: 400 * time.Millisecond}, flowing, 1), "left the kernel")
}

func TestWrongLinkIsRefused(t *testing.T) {
	check := func(mode string, change func(*overlay.LinkStatus)) error {
		link := overlay.LinkStatus{Overlay: "fastdp2", Established: true, Offloads: map[string]string{tunnelOffloads: "in use"}}
		change(&link)
		return countedRow{weaverMode: "bridged_vxlan"}.checkReport(api.Report{
			Bridge: api.BridgeStatus{Mode: mode},
			Router: mesh.Status{Connections: []mesh.ConnStatus{{Link: link}}},
		})
	}

	unchanged := func(*overlay.LinkStatus) {}
	require.NoError(t, check("bridged_vxlan", unchanged))
	require.ErrorContains(t, check("bridge", unchanged), "the mode is bridge,")

	for want, change := range map[string]func(*overlay.LinkStatus){
		"the link is sleeve2":    func(l *overlay.LinkStatus) { l.Overlay = "sleeve2" },
		"shortcut is not in use": func(l *overlay.LinkStatus) { l.KernelPath = "bridge" },
		"the self-test failed":   func(l *overlay.LinkStatus) { l.Offloads[tunnelOffloads] = "off: the self-test failed" },
	} {
		require.ErrorContains(t, check("bridged_vxlan", change), want)
	}
}

// connected returns a pair that is closed at the end of the test.
func connected(t *testing.T, setup func(context.Context, *pair) error) *pair {
	p := &pair{mode: mode{setup: setup}}
	t.Cleanup(func() {
		var err error
		p.close(&err)
		require.NoError(t, err)
	})

	require.NoError(t, p.connect(t.Context()))
	return p
}

// converse opens a conversation that is closed at the end of the test.
func converse(t *testing.T, p *pair, load countedLoad) *conversation {
	c := &conversation{patience: time.Minute}
	t.Cleanup(func() { c.close(new(error)) })

	require.NoError(t, c.open(p, load.socketType))
	return c
}

func TestLoadsNoticeAStall(t *testing.T) {
	labtest.Require(t)

	for _, load := range countedLoads() {
		p := connected(t, setupHosts)
		c := converse(t, p, load)
		units, err := load.step(c)
		require.NoError(t, err, load.name)
		require.Positive(t, units, load.name)

		require.NoError(t, p.hosts[1].Do(func() error {
			return netlink.LinkSetDown(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: p.devices[1]}})
		}))
		c.patience = 10 * time.Millisecond
		_, err = load.step(c)
		require.ErrorIs(t, err, errStalled, load.name)
	}
}

func TestBypassIsRefused(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}

	// verdict sends a burst through a pair, and checks it as if the row promised ESP.
	verdict := func(setup func(context.Context, *pair) error) error {
		p := connected(t, setup)
		load := countedLoads()[1]
		c := converse(t, p, load)

		before, err := p.pathCounters()
		require.NoError(t, err)
		units, err := load.step(c)
		require.NoError(t, err)
		after, err := p.pathCounters()
		require.NoError(t, err)

		return vxlanInESP.check(after.since(before), tally{units: units, busy: time.Second}, load.unitBytes)
	}

	require.NoError(t, verdict(kernelVXLANInESP(defaultMTU)))
	require.ErrorContains(t, verdict(kernelVXLAN(defaultMTU)), "bypassed ESP")
	require.ErrorContains(t, verdict(betweenHosts(kernelVXLANInESP(defaultMTU))), "bypassed the tunnel device")
}
