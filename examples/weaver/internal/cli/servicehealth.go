package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// hostService is the service, as seen by the commands that talk to the daemon.
type hostService struct {
	install.Service
	config serviceConfig
	unread error // why config is missing; only root can read the settings
}

// inspectService returns the service, unless it is not installed or the command is aimed at another daemon.
func inspectService(cmd *cobra.Command) (h hostService, found bool) {
	if cmd.Flags().Changed("http-addr") {
		return h, false
	}

	h.Service = install.Inspect(cmd.Context())
	if h.File == "" {
		return h, false
	}

	h.config, h.unread = installedConfig(h.Service)
	return h, isInstalled(h.Service, h.config)
}

// socketOfService returns the service's control socket if no daemon has the default socket, and
// otherwise the default socket.
func socketOfService(cmd *cobra.Command) string {
	if _, err := os.Stat(api.DefaultSocket); err == nil {
		return api.DefaultSocket
	}
	if h, found := inspectService(cmd); found && h.config.daemon.HTTPAddr != "" {
		return h.config.daemon.HTTPAddr
	}
	return api.DefaultSocket
}

// explainAbsence replaces the client's advice to launch a daemon, which would run without the service's settings.
func explainAbsence(cmd *cobra.Command, err error) error {
	if !errors.Is(err, api.ErrNoDaemon) {
		return err
	}
	h, found := inspectService(cmd)
	if !found {
		return err
	}

	p := h.whyDown(cmd.Context())
	return fmt.Errorf("%s; %s", p.Text, p.Remedy)
}

// refusal returns the error with which the daemon would refuse the settings file, as far as that is known.
func (h hostService) refusal() error {
	if h.unread != nil || h.config.overridden {
		return h.config.invalid
	}
	return h.config.refusal()
}

// whyDown describes a service whose daemon does not respond.
func (h hostService) whyDown(ctx context.Context) problem.Problem {
	down := func(remedy, format string, args ...any) problem.Problem {
		p := problems.ServiceDown.New(install.Unit, install.Unit+" "+format, args...)
		p.Remedy = remedy
		return p
	}

	if errors.Is(h.unread, fs.ErrPermission) {
		return down("run this command with sudo to learn why", "does not respond")
	}
	if h.config.invalid != nil {
		return down(problems.ServiceMisconfigured.Remedy, "cannot start: %v", h.config.invalid)
	}
	if failure := h.Failure(ctx); failure != "" {
		return down(problems.ServiceDown.Remedy, "does not start: %s", failure)
	}
	if !h.Running {
		// This check opens the state file, which must not happen while systemd is starting a daemon.
		if err := h.refusal(); err != nil {
			return down(problems.ServiceMisconfigured.Remedy, "cannot start: %v", err)
		}
		return down(`start it with "systemctl start weaver"`, "is stopped")
	}
	return down(`try again, or read "journalctl -u weaver"`, "is starting or stopping")
}

// problems returns the faults that the running daemon cannot know, because they affect only its next start.
func (h hostService) problems() (list []problem.Problem) {
	if !h.Running {
		return nil // the daemon was started in another way
	}

	if err := h.refusal(); err != nil {
		list = append(list, problems.ServiceMisconfigured.New(systemdunit.EnvironmentFile, "the next start of %s will fail: %v", install.Unit, err))
	} else if edits := h.pendingEdits(); len(edits) > 0 {
		list = append(list, problems.ServiceOutdated.New(systemdunit.EnvironmentFile,
			"%s has been edited, and the next start of %s will %s", systemdunit.EnvironmentFile, install.Unit, install.Abridge(edits)))
	}
	if !h.Enabled {
		list = append(list, problems.ServiceDisabled.New(install.Unit, "%s does not start at boot", install.Unit))
	}
	return list
}

// pendingEdits lists the differences between the running daemon and the settings file.
func (h hostService) pendingEdits() []string {
	running, found := runningOptions(h.Service, h.config.options)
	if !found || h.unread != nil || h.config.overridden {
		return nil
	}

	edits := running.Diff(h.config.options)
	if len(edits) == 0 {
		return nil
	}

	// "weaver install" does not restart the daemon for another spelling.
	if snapshot := h.Snapshot(); snapshot != nil && startedWith(h.Service, snapshot).runsAs(h.config) {
		return nil
	}
	return edits
}

// serviceProblems returns the problems of the service that a command is aimed at, if there is one.
func serviceProblems(cmd *cobra.Command) []problem.Problem {
	h, found := inspectService(cmd)
	if !found {
		return nil
	}
	return h.problems()
}
