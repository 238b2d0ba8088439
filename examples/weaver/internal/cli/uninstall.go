package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
)

func newUninstall() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Stop and remove the service",
		Long: `Undo "weaver install": stop the service, remove its files, and remove the daemon's devices and firewall
rules, which disconnects all containers. The command names the Docker networks and containers that remain.
Remove them, and repeat it.

The password and the daemon's data stay, unless you pass --purge. That flag needs --force while
the data holds kept workloads that no other host has. The host's address ranges stay reserved, so run
"weaver leave" first if the host will not return.`,
		Example: "  weaver leave && weaver uninstall --purge",
		Args:    cobra.NoArgs,
	}
	purge := cmd.Flags().Bool("purge", false, "also remove the password, the daemon's data, its unused Docker networks, and the executable if install has put it there")
	force := cmd.Flags().Bool("force", false, "with --purge, also delete the kept workloads that no other host has")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return uninstallService(cmd.Context(), cmd.OutOrStdout(), *purge, *force)
	}
	return cmd
}

// A removal is one run of "weaver uninstall".
type removal struct {
	out     io.Writer
	service install.Service
	config  serviceConfig // the last configuration of the service
	record  install.Record
}

func uninstallService(ctx context.Context, out io.Writer, purge, force bool) error {
	unlock, err := install.Lock()
	if err != nil {
		return err
	}
	defer unlock()

	service, err := install.Find(ctx)
	if err != nil {
		return err
	}
	r := removal{out: out, service: service}
	if err := r.load(); err != nil {
		return err
	}

	// Without a trace of the service, any devices and data belong to a daemon that was started in another way.
	_, noPassword := os.Stat(install.PasswordFile)
	if service.File == "" && !r.record.Removed && noPassword != nil {
		_, err := fmt.Fprintln(out, install.Unit, "is not installed.")
		return err
	}

	if purge && !force {
		if err := r.checkKept(ctx); err != nil {
			return err
		}
	}

	if service.File != "" {
		if err := r.removeService(ctx); err != nil {
			return err
		}
	}
	return r.cleanUp(ctx, purge)
}

// load finds the service's configuration, which is in the record if an earlier run has removed the settings.
func (r *removal) load() (err error) {
	r.record, err = install.ReadRecord()
	if err != nil {
		return err
	}
	r.config, err = installedConfig(r.service)
	if err != nil {
		return err
	}

	if r.record.Removed && !isInstalled(r.service, r.config) {
		r.config = r.config.withOptions(parseOptions(r.record.Flags))
	}
	return nil
}

// daemon returns as much of the daemon's configuration as the removal needs. Other flags may be invalid, or name
// files that are gone, which must not prevent the removal.
func (r *removal) daemon() launch.Config {
	return r.config.withOptions(parseOptions(r.config.locatingFlags())).daemon
}

// checkKept returns an error if a purge would delete the only record of a kept workload.
func (r *removal) checkKept(ctx context.Context) error {
	ids, err := keptOnlyHere(ctx, r.daemon())
	if err != nil {
		return fmt.Errorf("look for kept workloads: %w; nothing was removed; pass --force to delete the data all the same", err)
	}
	if len(ids) == 0 {
		return nil
	}

	start := ""
	if r.service.PID == 0 {
		start = "start the daemon, "
	}
	return fmt.Errorf(`--purge would delete the addresses, names and lists of these kept workloads: %s; nothing was removed; `+
		`%ssave them with "weaver export" and release each with "weaver detach --id ID", or pass --force`, escape.Line(install.Abridge(ids)), start)
}

// keptOnlyHere returns the IDs of the kept workloads that may exist on no other host. The other hosts have a copy
// of a movable workload, but only a running daemon can confirm that there are any other hosts.
func keptOnlyHere(ctx context.Context, daemon launch.Config) (ids []string, err error) {
	if !daemon.HasState() {
		return nil, nil
	}

	if !daemon.IsRunning() {
		stopped, err := daemon.WithDefaults()
		if err != nil {
			return nil, err
		}
		err = core.Inspect(stopped, func(s core.State) (err error) {
			ids, err = s.Kept()
			return err
		})
		return ids, err
	}

	report, err := reportOf(ctx, daemon)
	for _, a := range report.Attachments {
		copied := a.Movable && len(report.Router.Connections) > 0
		if a.Keep && !copied {
			ids = append(ids, a.ID)
		}
	}
	return ids, err
}

// removeService stops the daemon, and removes the unit, the settings and the files for other programs.
func (r *removal) removeService(ctx context.Context) error {
	var workloads []string
	if r.service.PID != 0 {
		report, _ := reportOf(ctx, r.config.daemon) // the names are only for the message
		for _, a := range match.Workloads(report) {
			workloads = append(workloads, topology.Container{ID: a.ID, Names: a.Names}.Label())
		}
	}

	// A full disk must not prevent the removal. A second run then falls back on the default flags.
	r.record.Removed = true
	r.record.HasDevices = true
	r.record.Flags = r.config.locatingFlags()
	if err := r.record.Save(); err != nil {
		fmt.Fprintln(r.out, "The settings are not saved for a second run:", err)
	}

	if err := r.service.Stop(ctx); err != nil {
		return err
	}
	file := r.config.file
	if err := r.service.Remove(ctx, settingsFile(file.Rest+file.Password)); err != nil {
		return err
	}

	if len(workloads) > 0 {
		fmt.Fprintln(r.out, "Disconnected:", escape.Line(install.Abridge(workloads)))
	}
	return nil
}

// locatingFlags returns the flags that say where the daemon's files, devices and sockets are.
func (s serviceConfig) locatingFlags() (words []string) {
	for name := range strings.FieldsSeq("db-prefix docker-api http-addr plugin plugin-mesh-socket port weave-bridge") {
		words = append(words, s.effective.Flags[name]...)
	}
	return words
}

// cleanUp removes the devices, rules and Docker networks of the stopped daemon.
func (r *removal) cleanUp(ctx context.Context, purge bool) error {
	daemon := r.daemon()

	if r.service.File == "" && daemon.IsRunning() {
		if purge {
			return fmt.Errorf("a daemon that is not the service is running at %s; stop it first", daemon.HTTPAddr)
		}
		_, err := fmt.Fprintln(r.out, install.Unit, "is not installed. The running daemon was started in another way.")
		return err
	}

	// Once the service's devices are gone, any new devices belong to a daemon that was started in another way.
	if r.record.HasDevices || purge {
		if err := launch.Reset(daemon); err != nil {
			return fmt.Errorf(`the service is removed, but its devices remain: %w; repeat this command`, err)
		}
		r.record.HasDevices = false
		r.record.Removed = true
		_ = r.record.Save() // the next run would only reset the host again
	}

	remaining, errDocker := docker.RemoveDriver(ctx, daemon.Docker, daemon.Config, purge)
	finished := len(remaining) == 0 && errDocker == nil
	if purge && finished && daemon.Docker.Plugin && !r.record.Since.IsZero() {
		errDocker = docker.RemoveGateway(ctx, daemon.Docker, r.record.Since)
	}
	if errors.Is(errDocker, docker.ErrStopped) && !daemon.Docker.Plugin {
		errDocker, finished = nil, true
	}

	if purge {
		if err := r.purge(ctx, daemon, finished); err != nil {
			return err
		}
	} else {
		fmt.Fprintln(r.out, install.Unit, `is removed. The password and the daemon's data remain; "weaver uninstall --purge" removes them.`)
	}

	printLeftovers(r.out, remaining, errDocker, `"docker network rm", or repeat this command with --purge`)
	return nil
}

// purge removes the password and the data. Unless the removal is finished, it keeps the record and the executable for the next run.
func (r *removal) purge(ctx context.Context, daemon launch.Config, finished bool) error {
	if err := errors.Join(launch.RemoveState(daemon), install.RemovePasswords()); err != nil {
		return err
	}
	if file := r.config.file; file.Password != "" {
		if err := r.service.Remove(ctx, settingsFile(file.Rest)); err != nil {
			return err
		}
	}
	fmt.Fprintln(r.out, install.Unit, "is removed, with the daemon's data and its copy of the password.")

	if !finished {
		return nil
	}

	others, err := r.record.Forget()
	if len(others) > 0 {
		fmt.Fprintln(r.out, "These files were not created by the service, and remain:", install.Abridge(others))
	}
	if self, _ := os.Executable(); self != "" {
		if _, gone := os.Stat(self); gone == nil {
			fmt.Fprintln(r.out, "The executable", self, "remains.")
		}
	}
	return err
}

// printLeftovers names the Docker networks that have lost their driver, or says why they are unknown.
func printLeftovers(out io.Writer, networks []docker.DriverNetwork, err error, remedy string) {
	if err != nil {
		fmt.Fprintf(out, "Docker networks of the driver may remain, and would delay each start of Docker: %v\n", err)
	}
	if len(networks) == 0 {
		return
	}

	fmt.Fprintln(out, "These Docker networks remain without their driver, which delays each start of Docker:")
	for _, n := range networks {
		fmt.Fprintln(out, " ", escape.Line(n.String()))
	}
	fmt.Fprintf(out, "Remove their containers with \"docker rm\". Then remove the networks with %s.\n", remedy)
}
