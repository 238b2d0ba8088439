package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
)

func newDetach() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "detach [CONTAINER]",
		Short: "Disconnect a container from the network",
		Long: "Remove a container's interface and release its addresses and DNS names.\n\n" + containerHelp +
			"\nThis command does not accept a DNS name, because replicas share their names.",
		Example: `  weaver detach web
  weaver detach --id web/eth1`,
		Args: cobra.MaximumNArgs(1),
	}
	flag := cmd.Flags().String("id", "", "select the attachment by its ID; required if the container has several")
	keep := cmd.Flags().Bool("keep", false, "park the workload: remove its interface, but keep its addresses, MAC address, names and lists")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) (err error) {
		ref, id := absoluteIfFile(strings.Join(args, "")), input.Trim(*flag)
		if (ref == "") == (id == "") {
			return errors.New("specify either a container or --id, but not both")
		}
		if id == "" {
			return detachContainer(ctx, client, ref, *keep)
		}
		return detachID(ctx, client, id, *keep)
	})
}

// detachID removes an attachment, and the files of "attach --dns".
func detachID(ctx context.Context, client *api.Client, id string, keep bool) error {
	if err := client.Detach(ctx, api.DetachRequest{ID: id, Keep: keep}); err != nil {
		return err
	}
	return etc.Remove("", id)
}

// detachContainer removes the attachment that ref names. If ref is a network namespace or a Docker container,
// no other container is considered.
func detachContainer(ctx context.Context, client *api.Client, ref string, keep bool) error {
	err := client.Detach(ctx, api.DetachRequest{NetNS: ref, Keep: keep})
	if err == nil {
		return etc.Remove(netnsName(ref), ref) // ref is a namespace or an ID
	}
	if !errors.Is(err, api.ErrNotAttached) && api.CodeOf(err) != api.CodeNoNetNS {
		return err
	}
	switch c, unknown := lookUpContainer(ctx, ref); {
	case c.NetNS != "":
		return client.Detach(ctx, api.DetachRequest{NetNS: c.NetNS, Keep: keep})
	case c.ID != "":
		ref = c.ID // the container has stopped, but its addresses may still be reserved
	case unknown == nil:
		return err
	}
	report, err := client.ReportOf(ctx, match.Query(ref))
	if err != nil {
		return err
	}
	report.Attachments = slices.DeleteFunc(report.Attachments, func(att api.Attachment) bool {
		return strings.HasPrefix(att.ID, overlayip.HostNetworkPrefix) // "network hide" removes the host's interfaces
	})
	found, err := match.Container(report, ref)
	if err != nil {
		return err
	}
	// A script that cleans up after the container "web" must not disconnect a replica with that DNS name.
	if len(match.Attachments(withoutNames(report), ref)) == 0 {
		return fmt.Errorf("%s is only a DNS name of %s; to detach that container, use its ID", ref, match.ContainerID(found[0]))
	}
	if len(found) > 1 {
		var ids []string
		for _, att := range found {
			ids = append(ids, att.ID)
		}
		return fmt.Errorf("%s has %d attachments (%s); specify one with --id", ref, len(ids), strings.Join(ids, ", "))
	}
	return detachID(ctx, client, found[0].ID, keep)
}

// withoutNames returns a copy of a report in which no container has a DNS name.
func withoutNames(r api.Report) api.Report {
	r.DNS, r.Attachments = nil, slices.Clone(r.Attachments)
	for i := range r.Attachments {
		r.Attachments[i].Names = nil
	}
	return r
}
