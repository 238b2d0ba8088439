package weave

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
)

var statusParts = []string{"targets", "connections", "peers", "dns", "ipam"}

// status fails with the same exit code for all reasons, as in Weave Net.
func (c *Command) status(ctx context.Context, args []string) error {
	path, frame := "/status", "\n"
	if len(args) > 0 {
		if len(args) > 1 || !slices.Contains(statusParts, args[0]) {
			fmt.Fprintf(c.Err, "Invalid 'weave status' sub-command: %s\n", strings.Join(args, " "))
			return errUsage
		}
		path, frame = path+"/"+args[0], ""
	}
	text, err := c.Client.WeaveNet(ctx, http.MethodGet, path)
	fmt.Fprint(c.Out, frame+text+frame)
	return c.plainFailure(ctx, err)
}

// plainFailure returns the error with the exit code 1.
func (c *Command) plainFailure(ctx context.Context, err error) error {
	var refused *api.Error
	switch {
	case errors.As(err, &refused):
		return failure{exitFailure, refused.Text}
	case errors.Is(err, api.ErrNoDaemon):
		return failure{exitFailure, c.absence(ctx, err)}
	}
	return err
}

func (c *Command) report(ctx context.Context, args []string) error {
	var text string
	var err error
	switch {
	case len(args) == 0:
		text, err = c.Client.WeaveNet(ctx, http.MethodGet, "/report")
	case len(args) == 2 && args[0] == "-f":
		text, err = c.Report(ctx, args[1])
	default:
		return errUsage
	}
	fmt.Fprint(c.Out, text)
	return err
}

// Report returns the result of a template on the daemon's report, which has the fields of Weave Net.
func (h Host) Report(ctx context.Context, format string) (string, error) {
	return h.Client.WeaveNet(ctx, http.MethodGet, "/report?"+url.Values{"format": {format}}.Encode())
}

var versionLine = regexp.MustCompile(`(?m)^ *Version: (\S+)`)

// version prints the version of this program and that of the daemon, which may be another until it is restarted.
func (c *Command) version(ctx context.Context, _ []string) error {
	// Unlike the report, the status is available to all users.
	running := c.Version
	summary, _ := c.Client.WeaveNet(ctx, http.MethodGet, "/status") // empty without a daemon
	if match := versionLine.FindStringSubmatch(summary); match != nil {
		running = match[1]
	}

	if !c.local {
		fmt.Fprintln(c.Out, "weave script", c.Version)
	}
	fmt.Fprintln(c.Out, "weave", running)
	return nil
}

func (c *Command) connect(ctx context.Context, args []string) error {
	replace := len(args) > 0 && args[0] == "--replace"
	if replace {
		args = args[1:]
	}
	if len(args) == 0 && !replace {
		return errUsage
	}
	return c.post(ctx, "/connect", url.Values{"peer": args, "replace": {fmt.Sprint(replace)}})
}

func (c *Command) forget(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	return c.post(ctx, "/forget", url.Values{"peer": args})
}

func (c *Command) post(ctx context.Context, path string, form url.Values) error {
	_, err := c.Client.WeaveNet(ctx, http.MethodPost, path+"?"+form.Encode())
	return err
}

func (c *Command) removePeers(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	for _, peer := range args {
		text, err := c.Client.WeaveNet(ctx, http.MethodDelete, "/peer/"+url.PathEscape(peer))
		fmt.Fprint(c.Out, text)
		if err != nil {
			return c.plainFailure(ctx, err)
		}
	}
	return nil
}

// Prime waits until the address ring is initialized.
func (h Host) Prime(ctx context.Context) error {
	_, err := h.Client.WeaveNet(ctx, http.MethodGet, "/ring")
	return err
}

// bridgeType prints how the bridge is connected to the overlay.
func (c *Command) bridgeType(context.Context) error {
	links, err := device.Links()
	if err != nil {
		return err
	}
	kinds := map[string]string{}
	for _, l := range links {
		kinds[l.Name] = l.Kind
	}
	switch {
	case kinds[c.Bridge] == "openvswitch":
		fmt.Fprintln(c.Out, "fastdp")
	case kinds[c.Bridge] != "bridge":
		return failure{code: exitFailure}
	case kinds["datapath"] == "openvswitch":
		fmt.Fprintln(c.Out, "bridged_fastdp")
	default:
		fmt.Fprintln(c.Out, "bridge")
	}
	return nil
}
