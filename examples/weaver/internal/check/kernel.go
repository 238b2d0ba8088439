package check

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// findings are the result of [prereq.Survey].
type findings = map[prereq.Feature][]*prereq.Finding

// checkKernel tests the kernel for a daemon that is not running.
func checkKernel(ctx context.Context, c *Config) []Result {
	return inspectKernel(ctx, configuredFeatures(c), api.Report{})
}

// checkKernelUse tests the kernel for a running daemon.
func checkKernelUse(ctx context.Context, report api.Report) []Result {
	return inspectKernel(ctx, activeFeatures(report), report)
}

func inspectKernel(ctx context.Context, used usage, report api.Report) []Result {
	found := prereq.Survey(ctx, prereq.Features()...)

	var withoutNFTables []Result
	if slices.ContainsFunc(found[prereq.Firewall], func(f *prereq.Finding) bool { return f.Requirement == prereq.NFTables && !f.Unknown }) {
		delete(used, prereq.Services) // DNS returns the backends' addresses instead
		withoutNFTables = []Result{describeWithoutNFTables()}
	}

	return slices.Concat(
		[]Result{describeForwarding(found, report)},
		unavailableFeatures(found, used),
		withoutNFTables,
		untestedFeatures(found),
		conntrackWarning(conntrack.Usage()),
	)
}

// describeForwarding says how a daemon forwards frames, or would forward them.
func describeForwarding(found findings, report api.Report) Result {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail with a valid pointer
	r := Result{Check: "kernel", State: OK, Text: "Linux " + unix.ByteSliceToString(u.Release[:])}

	datapath := found[prereq.Datapath]
	at := slices.IndexFunc(datapath, func(f *prereq.Finding) bool { return f.Requirement == prereq.OpenVSwitch })
	var outlook string
	switch {
	case at < 0:
		r.Text += " has Open vSwitch"
		if len(datapath) == 0 {
			outlook = ", so frames can be forwarded in the kernel"
		}
	case !datapath[at].Unknown:
		r.Text += " has no Open vSwitch"
		outlook = ", so the daemon uses VXLAN on the bridge if it can"
	}

	switch b := report.Bridge; {
	case b.Mode == "":
		r.Text += outlook
	case b.PortNote != "":
		r.Text += "; frames take the slower path in user space"
		r.Detail = "Cause: " + b.PortNote
	case report.Datapath != nil:
		r.Text += "; kernel forwarding is on (mode " + b.Mode + ")"
	default:
		r.Text += "; frames are forwarded in user space (mode " + b.Mode + ")"
	}
	return r
}

// describeWithoutNFTables says what remains on a kernel without nftables, because the list of the
// unavailable features is long. TestWithoutNFTables holds the daemon to this text.
func describeWithoutNFTables() Result {
	r := note("kernel", "without nftables, these still work: the default network, encryption, DNS, exposing the host, virtual machines, Docker's plugin")
	r.Detail = "The name of a service resolves to its backends. An exposed host needs --no-masquerade. " +
		"Containers on Docker's default bridge cannot be kept away from the overlay; --allow-docker-bridge accepts that."
	return r
}

// unavailableFeatures returns one result for each requirement that the kernel lacks. The result is only
// a note unless a feature in use has that requirement.
func unavailableFeatures(found findings, used usage) (list []Result) {
	for _, g := range groupByCause(found, false) {
		r := Result{Check: "kernel", State: OK, Fix: g.Command, Remedy: g.Remedy}

		var inUse, others []prereq.Feature
		for _, feature := range g.features {
			state, ok := used[feature]
			if !ok {
				others = append(others, feature)
				continue
			}
			inUse = append(inUse, feature)
			r.State = Worst([]Result{r, {State: state}})
		}

		if len(inUse) == 0 {
			r.Note = true
			r.Text = g.Cause + "; unavailable: " + names(others)
		} else {
			r.Text = g.Cause + "; this host needs it for: " + names(inUse)
			if len(others) > 0 {
				r.Detail = "Also unavailable: " + names(others)
			}
		}
		list = append(list, r)
	}
	return list
}

// untestedFeatures returns notes about the features that may or may not work.
func untestedFeatures(found findings) (list []Result) {
	for _, g := range groupByCause(found, true) {
		r := note("kernel", g.Cause+"; unknown: "+names(g.features))
		r.Remedy = g.Remedy
		list = append(list, r)
	}
	return list
}

// A group is a finding, and the features that have a finding with the same cause.
type group struct {
	*prereq.Finding
	features []prereq.Feature
}

// groupByCause groups either the unknown or the certain findings. A feature that is certainly
// unavailable does not count as unknown.
func groupByCause(found findings, unknown bool) (groups []group) {
	isCertain := func(f *prereq.Finding) bool { return !f.Unknown }

	for _, feature := range prereq.Features() {
		if unknown && slices.ContainsFunc(found[feature], isCertain) {
			continue
		}

		for _, f := range found[feature] {
			if f.Unknown != unknown {
				continue
			}
			at := slices.IndexFunc(groups, func(g group) bool { return g.Cause == f.Cause })
			if at < 0 {
				groups = append(groups, group{f, []prereq.Feature{feature}})
			} else if !slices.Contains(groups[at].features, feature) {
				groups[at].features = append(groups[at].features, feature)
			}
		}
	}
	return groups
}

func names(features []prereq.Feature) string {
	var list []string
	for _, f := range features {
		list = append(list, f.String())
	}
	return strings.Join(list, ", ")
}

// conntrackWarning returns a warning if the conntrack table is at least 80 % full.
func conntrackWarning(entries, limit int) []Result {
	if limit == 0 || 5*entries < 4*limit {
		return nil
	}
	text := fmt.Sprintf("the conntrack table has %d of at most %d entries; when it is full, the host drops new connections", entries, limit)
	return []Result{{Check: "kernel", State: Warning, Text: text, Fix: fmt.Sprint("sysctl -w net.netfilter.nf_conntrack_max=", 2*limit)}}
}
