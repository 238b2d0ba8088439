package cni

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
)

// del implements the command DEL. It succeeds if the container is not attached, even if the configuration has a
// mistake on which ADD has failed. It fails if the daemon cannot be reached, so that the runtime repeats the command.
func del(ctx context.Context, args *skel.CmdArgs) error {
	n, err := parseNetwork(args.StdinData)
	if err != nil && !n.wasAdded(args) {
		warn(fmt.Errorf("nothing to remove: %w", err))
		return nil
	}
	if err != nil {
		return err
	}

	if calledAs(Name) {
		if err := n.detach(ctx, args.ContainerID); err != nil { // as the plugin of Weave Net has called it
			return err
		}
	}
	return n.remove(ctx, args)
}

// remove detaches a container, and returns its addresses to the delegate.
func (n network) remove(ctx context.Context, args *skel.CmdArgs) error {
	detach := func() error { return n.detach(ctx, n.id(args.ContainerID, args.IfName)) }
	if n.delegate == "" {
		return detach()
	}

	// This delegate releases the lease first. If the daemon is down, the container would keep the released address.
	if n.delegate.needsInterface() {
		if err := n.awaitDaemon(ctx); err != nil {
			return err
		}
	}

	added := n.wasAdded(args) // while the interface still exists
	release := func() error { return n.returnAddresses(ctx, args, added) }
	return n.delegate.tearDown(release, detach)
}

// returnAddresses runs the delegate's DEL. It ignores the delegate's error if the delegate holds no
// address of the container, because a runtime repeats a failed DEL without end.
func (n network) returnAddresses(ctx context.Context, args *skel.CmdArgs, added bool) error {
	m := n.marker(args.ContainerID, args.IfName)
	err := n.delegate.release(ctx, args)
	if err == nil {
		warn(m.remove())
		return nil
	}

	// The next DEL must fail too, although the interface is gone by then.
	errMarker := m.create()
	if added {
		return err
	}

	// If markers cannot be created, their absence does not prove that an installed delegate holds nothing.
	if _, errFind := n.delegate.find(args); errFind == nil && errMarker != nil {
		return err
	}

	warn(fmt.Errorf("no address to release: %w", err))
	warn(m.remove())
	return nil
}

// wasAdded reports whether an ADD may have left something to remove. A running container can be older than
// the markers, for example if Weave Net has added it. So wasAdded also looks for the interface in the
// container and in the runtime's cached result.
func (n network) wasAdded(args *skel.CmdArgs) bool {
	if n.marker(args.ContainerID, args.IfName).exists() || hasInterface(args.Netns, args.IfName) {
		return true
	}

	var c struct {
		Previous struct{ Interfaces []types100.Interface } `json:"prevResult"`
	}
	_ = json.Unmarshal(args.StdinData, &c) // the result is optional
	return slices.ContainsFunc(c.Previous.Interfaces, func(i types100.Interface) bool { return i.Name == args.IfName })
}

// awaitDaemon returns a CNI error if the daemon cannot be reached.
func (n network) awaitDaemon(ctx context.Context) error {
	err := awaitAddon(func() error {
		_, err := n.client().ReportOf(ctx, api.Query{})
		return err
	})
	if err != nil {
		return n.failure(err)
	}
	return nil
}

// detach removes an attachment, and reserves its addresses for the grace period.
func (n network) detach(ctx context.Context, id string) error {
	return n.detachWith(ctx, api.DetachRequest{ID: id, Reserve: true})
}

// detachWith succeeds if the attachment does not exist. It returns a CNI error.
func (n network) detachWith(ctx context.Context, r api.DetachRequest) error {
	err := awaitAddon(func() error { return n.client().Detach(ctx, r) })
	if err != nil && !errors.Is(err, api.ErrNotAttached) {
		return n.failure(err)
	}
	return nil
}

// collect implements the command GC. It removes the attachments that are not in the runtime's list. It fails if the list is
// missing, since an empty list would remove all attachments.
func collect(ctx context.Context, args *skel.CmdArgs) error {
	n, err := parseNetwork(args.StdinData)
	if err != nil {
		return err
	}

	var c struct {
		Valid json.RawMessage `json:"cni.dev/valid-attachments"`
	}
	var list []types.GCAttachment
	err = json.Unmarshal(args.StdinData, &c)
	if err == nil {
		err = json.Unmarshal(c.Valid, &list)
	}
	if err != nil {
		return invalid("cni.dev/valid-attachments: %v", err)
	}

	stale, err := n.known(ctx)
	if err != nil {
		return err
	}
	for _, a := range list {
		delete(stale, a)
	}

	// host-local and dhcp accept GC but ignore it, so the delegate also gets DEL for each stale attachment.
	var errs []error
	for a := range stale {
		one := *args
		one.ContainerID = a.ContainerID
		one.IfName = a.IfName
		errs = append(errs, n.remove(ctx, &one))
	}

	return errors.Join(append(errs, n.delegate.call(ctx, commandGC, args))...)
}

// known returns the network's attachments that the daemon has, and those for which the delegate may hold
// addresses. After a reboot, only the markers remain.
func (n network) known(ctx context.Context) (map[types.GCAttachment]bool, error) {
	names, err := n.marked()
	if err != nil {
		return nil, err
	}

	report, err := n.client().ReportOf(ctx, api.Query{Attachments: true})
	if err != nil {
		return nil, n.failure(err)
	}
	for _, att := range report.Attachments {
		name, ours := strings.CutPrefix(att.ID, n.prefix())
		if ours {
			names = append(names, name)
		}
	}

	all := map[types.GCAttachment]bool{}
	for _, name := range names {
		container, iface, _ := strings.Cut(name, "/")
		all[types.GCAttachment{ContainerID: container, IfName: iface}] = true
	}
	return all, nil
}
