package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// slowRounds limits the rounds of the figures that take long. It is the lowest number that allows a verdict.
const slowRounds = 6

// A headline is a group of figures that need the same set-up.
type headline struct {
	name, about string
	noise       float64 // the change that a figure may show in every round although the versions are equal
	measure     func(ctx context.Context, o *options, versions []mode) (*table, error)
}

func (h headline) String() string { return h.name }

// instructionsGroup is the only group whose figures repeat so well that one round decides.
const instructionsGroup = "instructions"

const (
	// Two processes of one program can differ by a few percent, for example because of where their memory lies.
	processNoise = 0.05
	// The windows of an idle host overlap, so one event can affect all of them.
	idleNoise = 0.15
)

func headlines() []headline {
	userSpace := weaverConfig{Overlay: "sleeve2", Mode: "bridge", Password: benchPassword}
	bridge := weaverConfig{
		Overlay: "fastdp2", Mode: "bridged_vxlan", Shortcut: "off", kernelPath: "bridge",
		Range: netip.MustParsePrefix("10.32.0.0/12"),
	}

	return []headline{
		{"sleeve", "encrypted forwarding in user space", processNoise, betweenContainers(daemons(userSpace),
			streamFigure, costFigure, floodFigure, packetsFigure, pingFigure, loadedFigure, floodedFigure)},
		{"kernel", "forwarding in the kernel", processNoise, betweenContainers(kernelDaemons("", "", plainMTU, "any"),
			streamFigure, roundTripFigure)},
		{"rules", "two containers with both lists of access rules", processNoise, betweenContainers(withRules(bridge, restrictOwn),
			streamFigure, connectionsFigure)},
		{"policy", "two isolated pods on one host", processNoise, betweenContainers(isolatedPods,
			streamFigure, connectionsFigure)},
		{"dns", "DNS queries, with 32 in flight", processNoise, compareQueries},
		{"dense", fmt.Sprintf("a host with %d workloads", fullHost), idleNoise, compareFullHosts},
		{"failover", "the gap in the traffic after a fault", processNoise, compareGaps},
		{instructionsGroup, "instructions on Debian's kernel in qemu, counted once", allowedGrowth, compareInstructions},
	}
}

// betweenContainers returns the measurement of figures that need only a pair of containers.
func betweenContainers(setup func(context.Context, *pair) error, figures ...figure) func(context.Context, *options, []mode) (*table, error) {
	return func(ctx context.Context, o *options, versions []mode) (*table, error) {
		modes := slices.Clone(versions)
		for i := range modes {
			modes[i].setup = setup
		}
		return o.compare(ctx, modes, figures)
	}
}

// twoPods isolates two pods in both directions, and lets them talk to each other.
const twoPods = `{"apiVersion": "v1", "kind": "List", "items": [
	{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ns0"}},
	{"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "ns0", "name": "pod0"}, "status": {"podIP": "10.32.0.1"}},
	{"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "ns0", "name": "pod1"}, "status": {"podIP": "10.32.0.2"}},
	{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "ns0", "name": "inside"}, "spec": {
		"podSelector": {}, "policyTypes": ["Ingress", "Egress"],
		"ingress": [{"from": [{"podSelector": {}}]}], "egress": [{"to": [{"podSelector": {}}]}]}}]}`

func isolatedPods(ctx context.Context, p *pair) error {
	file := filepath.Join(p.dir, "policies.json")
	if err := os.WriteFile(file, []byte(twoPods), 0o600); err != nil {
		return err
	}

	pods := []policy.Pod{large.Pod(0, 0), large.Pod(0, 1)}
	return withPods(weaverConfig{policyFile: file}, pods)(ctx, p)
}

func compareQueries(ctx context.Context, o *options, versions []mode) (*table, error) {
	loads := slices.DeleteFunc(dnsLoads(), func(l dnsLoad) bool { return l.inFlight != dnsWindow })
	t := o.newTable(figuresOf(loads), versions...)
	return t, o.compareDNS(ctx, t, loads)
}

// compareGaps runs the scenarios of one version at the same time, because they mostly wait.
func compareGaps(ctx context.Context, o *options, versions []mode) (*table, error) {
	chosen, err := choose("scenario", "blackhole-all,relay-off,kill-endpoint", scenarios())
	if err != nil {
		return nil, err
	}

	var figures []figure
	for _, s := range chosen {
		figures = append(figures, figure{name: s.name, unit: "s", smaller: true})
	}

	t := o.newTable(figures, versions...)
	t.Rounds = min(t.Rounds, slowRounds)
	return t, t.fill(ctx, func(version int) ([]float64, error) {
		settings := failoverOptions{watch: 2 * time.Second, program: versions[version].program}
		gaps := make([]float64, len(chosen))

		var running errgroup.Group
		for i, s := range chosen {
			running.Go(func() error {
				r, err := measureFailover(ctx, s, settings)
				gaps[i] = r.Gap
				return err
			})
		}
		return gaps, running.Wait()
	})
}

// releaseRows are the rows of the instruction counts that cover the daemon's different paths.
const releaseRows = "ovs,ovs-esp,bridged-esp,rules,ovs-esp-offload,host-daemon"

// compareInstructions counts for all versions at the same time, because the machine's load does not
// affect the counts.
func compareInstructions(ctx context.Context, o *options, versions []mode) (*table, error) {
	rows, err := choose("row", releaseRows, countedRows())
	if err != nil {
		return nil, err
	}

	counts := make([]*table, len(versions))
	running, ctx := errgroup.WithContext(ctx)
	for i, v := range versions {
		running.Go(func() (err error) {
			counts[i], err = countInstructions(ctx, v.program, rows)
			if err != nil {
				return fmt.Errorf("%s: %w", v.name, err)
			}
			return nil
		})
	}
	if err := running.Wait(); err != nil {
		return nil, err
	}

	var figures []figure
	for _, row := range rows {
		for _, f := range countedFigures() {
			f.name = row.name + ", " + f.name
			figures = append(figures, f)
		}
	}

	t := o.newTable(figures, versions...)
	for i, count := range counts {
		var medians []float64
		for _, row := range count.Modes {
			for _, f := range row.Figures {
				medians = append(medians, f.Median)
			}
		}
		t.Modes[i].add(medians)
	}

	t.summarize()
	return t, nil
}
