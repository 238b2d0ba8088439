package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/api"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/netmanager"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh"
)

// This file prints the plan and the result of a serviceChange.

// changeResult is the output of "weaver install --json", and of "weaver set --json" with a change.
type changeResult struct {
	Changed  bool          `json:"changed"`
	Restart  bool          `json:"restart"` // also for the first start
	DryRun   bool          `json:"dryRun"`
	Changes  []string      `json:"changes"`
	Settings shownSettings `json:"settings"`
}

// printResult prints the part of the output that scripts may rely on.
func (c *serviceChange) printResult(out io.Writer, p plan) error {
	if c.asJSON {
		return json.NewEncoder(out).Encode(changeResult{
			Changed:  !p.isEmpty(),
			Restart:  p.start != "",
			DryRun:   c.dryRun,
			Changes:  append([]string{}, slices.Concat(c.changedSettings(p), c.steps(p))...),
			Settings: c.next.shown(),
		})
	}

	result := "changed"
	if p.isEmpty() {
		result = "unchanged"
	}
	_, _ = fmt.Fprintln(out, "Result:", result) // the user may have closed the output
	return nil
}

// printPlan lists the differences from the installed service.
func (c *serviceChange) printPlan(p plan) {
	if c.dryRun {
		fmt.Fprintln(c.out, "Dry run: the host stays as it is.")
	} else if !isInstalled(c.service, c.old) {
		return
	}

	// The list omits edits of the variables and of the file of --config.
	settings := c.changedSettings(p)
	if len(settings) == 0 && !c.old.overridden && p.start != otherSettings {
		fmt.Fprintln(c.out, "The settings stay as they are.")
	}
	if !p.isEmpty() {
		fmt.Fprint(c.out, "Changes:\n  ", strings.Join(slices.Concat(settings, c.steps(p)), "\n  "), "\n")
	}
}

// changedSettings describes how the next configuration differs from the present configuration.
func (c *serviceChange) changedSettings(p plan) []string {
	if p.isEmpty() || c.old.overridden {
		return nil
	}

	// Without a restart, only the file changes.
	old, next := c.running, c.next.options
	if p.start == "" {
		old = c.old.options
	}
	if p.start == "" && !c.rewritesSettings() {
		next = old
	}

	old.Peers, next.Peers = nil, nil
	if c.newPeers && !samePeers(c.currentPeers(), c.next.daemon.Peers, c.next.daemon.Port) {
		old.Peers, next.Peers = c.currentPeers(), c.next.daemon.Peers
	}
	lines := old.Diff(next)

	if c.changesPassword() && len(c.old.passwords()) > 0 && len(c.next.passwords()) > 0 {
		lines = append(lines, "replace the password")
	}
	switch had, has := c.old.daemon.Lab, c.next.daemon.Lab; {
	case has && !had:
		lines = append(lines, "add "+protection.LabVariable+"=1")
	case had && !has:
		lines = append(lines, "remove "+protection.LabVariable+"=1")
	}
	if c.program && c.before != nil && c.before.Version != version {
		lines = append(lines, fmt.Sprintf("replace version %s by %s", escape.Line(c.before.Version), version))
	}

	for _, name := range rememberedFlags {
		if old.Has(name) && !next.Has(name) {
			lines = append(lines, fmt.Sprintf("the daemon may keep its present %s; pass --%[1]s to change that", name))
		}
	}
	return lines
}

// steps describes what a plan does to the files and to the unit.
func (c *serviceChange) steps(p plan) (lines []string) {
	for _, f := range p.Files {
		verb := "write "
		if len(f.Content) == 0 {
			verb = "delete "
		}
		lines = append(lines, verb+f.Path)
	}

	if p.Enable {
		lines = append(lines, "enable "+install.Unit)
	}

	switch {
	case p.start != "" && c.service.PID == 0:
		lines = append(lines, "start the daemon")
	case p.start != "":
		lines = append(lines, "restart the daemon, because "+p.start)
	}
	return lines
}

func (c *serviceChange) printOutcome(p plan) {
	switch {
	case c.program:
		fmt.Fprintln(c.out, install.Unit, "is running, and starts at boot.")
		fmt.Fprintln(c.out, "  Program:  ", p.Program)
		fmt.Fprintln(c.out, "  Settings: ", systemdunit.EnvironmentFile)
		fmt.Fprintln(c.out, "  Password: ", c.next.passwordSource())
	case c.staysStopped():
		if c.newPeers && !p.isEmpty() {
			fmt.Fprintln(c.out, `The new list of peers ends the effects of any "weaver connect" and "weaver forget".`)
		}
		fmt.Fprintln(c.out, install.Unit, `is stopped, so the settings are saved but not tried. Start it with "systemctl start weaver".`)
	case p.start != "":
		fmt.Fprintln(c.out, install.Unit, "has restarted.")
	default:
		fmt.Fprintln(c.out, install.Unit, "keeps running.")
	}

	for _, err := range p.Skipped {
		fmt.Fprintln(c.out, "Left out:", err)
	}
	if p.passwordBackup != "" {
		fmt.Fprintf(c.out, "The password has changed. The previous password is kept in %s.\n", p.passwordBackup)
	}
}

// settleDocker waits for the plugin's network, or removes that network with the plugin.
func (c *serviceChange) settleDocker(ctx context.Context) {
	old, next := c.old.daemon, c.next.daemon

	if c.dropsPlugin() {
		remaining, err := docker.RemoveDriver(ctx, old.Docker, old.Config, false)
		printLeftovers(c.out, remaining, err, `"docker network rm"`)
	}

	if next.Docker.Plugin && next.Range.IsValid() && !next.IPv6 { // an IPv6 subnet may have to wait for the peers
		if err := awaitDockerNetwork(ctx, next.Docker.API); err != nil {
			fmt.Fprintf(c.out, "The Docker network %s is not available yet: %v\n", engine.DefaultNetwork, err)
		}
	}
}

// awaitDockerNetwork waits until the daemon has created its Docker network, so that the user's next
// command can be "docker run". If systemd starts Docker on demand, the first request starts it.
func awaitDockerNetwork(ctx context.Context, address string) error {
	const timeout, poll = time.Minute, 100 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	api, err := engine.Dial(address)
	if err != nil {
		return err
	}
	defer api.Close()

	for {
		_, err := api.NetworkInspect(ctx, engine.DefaultNetwork, client.NetworkInspectOptions{})
		if !errdefs.IsNotFound(err) || backoff.Sleep(ctx, poll) != nil {
			return err
		}
	}
}

// transientProblems are normal in the first seconds of a daemon, or until its peers are up.
var transientProblems = []problem.Code{
	problem.PeerUnreachable, // the list of peers has the same information
	problem.AllocationPaused,
	problem.HostAddressMissing,
	problems.HostDNSNoAddress.Code,
	problems.DockerUnreachable.Code, // settleDocker reports it
}

// printHealth lists the peers and the problems of the daemon. last is its latest report, if it has responded.
func (c *serviceChange) printHealth(ctx context.Context, last *api.Report) {
	if last != nil {
		r, err := reportOf(ctx, c.next.daemon) // time has passed since the trial
		if err != nil {
			r = *last
		}
		writeHealth(c.out, escape.Strings(r))
		writeManagers(c.out, escape.Strings(netmanager.Inspect(r.Bridge.Name)))
	}
	fmt.Fprintln(c.out, `Run "weaver status" to see the peers, and "journalctl -u weaver" to read the log.`)
}

// writeManagers warns about network managers that configure the daemon's devices. The remedy may disturb
// other programs, so the administrator chooses when to apply it.
func writeManagers(out io.Writer, findings []netmanager.Finding) {
	for _, f := range findings {
		if len(f.Managed) == 0 {
			continue
		}

		fmt.Fprintln(out, "Warning:", f)
		if f.Risk != "" {
			fmt.Fprintln(out, " ", f.Risk)
		}
		if f.Fix != "" {
			fmt.Fprintln(out, "  ->", f.Fix)
		}
	}
}

func writeHealth(out io.Writer, r api.Report) {
	all := problems.Of(r)

	var rows []string
	for _, t := range configuredTargets(r) {
		rows = append(rows, t.Address+"\t"+targetState(t, all))
	}
	for _, p := range paths.Of(r) {
		if p.Connected && p.Kind != paths.Direct && !p.Costlier() {
			rows = append(rows, fmt.Sprintf("%s\tconnected, but without a direct path yet (%s); check the UDP ports", p.Host(), p))
		}
	}
	if len(rows) > 0 {
		fmt.Fprintln(out, "Peers:")
		table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		for _, row := range rows {
			fmt.Fprintln(table, "  "+row)
		}
		_ = table.Flush() // the user may have closed the output
	}

	lasting := slices.DeleteFunc(all, func(p problem.Problem) bool { return slices.Contains(transientProblems, p.Code) })
	lasting = problems.Abridge(lasting)
	if len(lasting) > 0 {
		fmt.Fprint(out, "Problems:\n", problemLines(lasting, false, "!"), problemLines(lasting, true, "!"))
	}
}

// configuredTargets returns the state of each peer that the daemon was given.
func configuredTargets(r api.Report) (list []mesh.TargetStatus) {
	for _, p := range hosttarget.Addresses(r.Targets) {
		// The router has no entry for a peer that had connected before the router could dial it.
		t := mesh.TargetStatus{Address: addPort(p, r.Router.Listen.Port()), State: "suspended"}

		if i := slices.IndexFunc(r.Router.Targets, func(known mesh.TargetStatus) bool { return known.Address == t.Address }); i >= 0 {
			t = r.Router.Targets[i]
		} else if len(r.Router.Connections) == 0 {
			t.State = "waiting"
		}
		list = append(list, t)
	}
	return list
}

// targetState describes a configured peer.
func targetState(t mesh.TargetStatus, list []problem.Problem) string {
	unreachable := slices.ContainsFunc(list, func(p problem.Problem) bool {
		return p.Code == problem.PeerUnreachable && p.Subject == t.Address
	})

	switch {
	case t.Self:
		return "this host"
	case t.Refused:
		return "refused: " + t.Reason
	case t.State == "connected" || t.State == "suspended":
		return "connected"
	case t.Reason == "":
		return "not up yet (no answer)"
	case unreachable:
		return "not up yet (" + t.Reason + ")"
	}
	return "connected" // it cannot be dialled, but has joined from its side
}

func describeAll[T fmt.Stringer](items []T) (list []string) {
	for _, item := range items {
		list = append(list, item.String())
	}
	return list
}
