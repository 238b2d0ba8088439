package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Host operates on the local host, its daemon and its containers.
type Host struct {
	Client     *api.Client
	Bridge     string           // as configured in the daemon
	Containers container.Finder // looks up containers in the runtime
	Warnings   io.Writer
}

// Owners of addresses and names that are not containers, as in Weave Net.
const (
	exposeOwner = "weave:expose"
	externOwner = "weave:extern"
)

// Find finds a running container by name or ID, or a network namespace by path, name or process ID.
func (h Host) Find(ctx context.Context, ref string) (container.Container, error) {
	c, err := h.Containers.Find(ctx, ref)
	if err == nil {
		return c, nil
	}
	path, notThere := namespace.Resolve(ref)
	if notThere != nil {
		if errors.Is(err, container.ErrUnknown) {
			return c, err
		}
		return c, errors.Join(notThere, err)
	}
	c = container.Container{ID: ref, NetNS: path, State: running}
	if process, ok := strings.CutPrefix(path, "/proc/"); ok {
		pid, _, _ := strings.Cut(process, "/")
		c.PID, _ = strconv.Atoi(pid)
		c.ID = cmp.Or(namespace.ContainerID(c.PID), "netns-"+pid)
	} else if strings.Contains(ref, "/") {
		c.ID = filepath.Base(ref)
	}
	return c, nil
}

const running = "running"

// ErrNotRunning means that a container exists but does not run.
var ErrNotRunning = errors.New("not running")

// findRunning is like Find, and fails for containers that do not run.
func (h Host) findRunning(ctx context.Context, ref string) (container.Container, error) {
	c, err := h.Find(ctx, ref)
	if err != nil {
		return c, err
	}
	if c.NetNS == "" {
		return c, fmt.Errorf("container %s %w", c.ID, ErrNotRunning)
	}
	if namespace.IsOwn(c.NetNS) {
		return c, fmt.Errorf("container %s: %w", ref, namespace.ErrOwn)
	}
	return c, nil
}

// Expose gives this host addresses on the overlay, with an optional name, and returns them.
func (h Host) Expose(ctx context.Context, args []string, name string, masquerade bool) ([]netip.Prefix, error) {
	return h.addAddresses(ctx, args, name, fmt.Sprint("route=false&skipNAT=", !masquerade))
}

// addAddresses is like Expose, and passes a query to the daemon with each address.
func (h Host) addAddresses(ctx context.Context, args []string, name, query string) ([]netip.Prefix, error) {
	args, err := h.hostDefaults(ctx, args, true)
	if err != nil {
		return nil, err
	}
	addrs, err := h.obtain(ctx, exposeOwner, args)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		if _, err := h.Client.WeaveNet(ctx, http.MethodPost, fmt.Sprintf("/expose/%s?%s", addr, query)); err != nil {
			return nil, err
		}
		if name == "" {
			continue
		}
		if err := h.name(ctx, http.MethodPut, exposeOwner, addr.Addr(), name); err != nil {
			return nil, err
		}
	}
	return addrs, nil
}

// Hide removes addresses of this host from the overlay with their names, and returns them.
func (h Host) Hide(ctx context.Context, args []string) ([]netip.Prefix, error) {
	args, err := h.hostDefaults(ctx, args, false)
	if err != nil {
		return nil, err
	}
	addrs, err := h.recorded(ctx, exposeOwner, args)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		if _, err := h.Client.WeaveNet(ctx, http.MethodDelete, "/expose/"+addr.String()); err != nil {
			return nil, err
		}
		if err := h.name(ctx, http.MethodDelete, exposeOwner, addr.Addr(), ""); err != nil {
			return nil, err
		}
		_, err := h.Client.WeaveNet(ctx, http.MethodDelete, fmt.Sprintf("/ip/%s/%s", exposeOwner, addr.Addr()))
		var refused *api.Error
		if err != nil && !errors.As(err, &refused) { // it is no error that the address was not allocated
			return nil, err
		}
	}
	return addrs, nil
}

// name adds or removes a name of an owner. Without a name server, it does nothing.
func (h Host) name(ctx context.Context, method, owner string, addr netip.Addr, fqdn string) error {
	path := fmt.Sprintf("/name/%s/%s", url.PathEscape(owner), addr)
	if fqdn != "" {
		path += "?" + url.Values{"fqdn": {fqdn}}.Encode()
	}
	_, err := h.Client.WeaveNet(ctx, method, path)
	switch {
	case notFound(err) && h.Client.Strict && fqdn != "":
		return fmt.Errorf("name %s: DNS is disabled, because the daemon runs with --no-dns", fqdn)
	case notFound(err):
		return nil
	}
	return err
}

// Names describes names to add or remove.
type Names struct {
	Addrs     []netip.Addr // if empty, the container's addresses
	Container string       // name or ID; "" for a name without a container
	Name      string       // if empty, the container's host name
}

// AddNames adds names for addresses.
func (h Host) AddNames(ctx context.Context, n Names) error {
	return h.changeNames(ctx, http.MethodPut, n)
}

// RemoveNames removes names of addresses. Without a name, it removes all names that the container has for the addresses.
func (h Host) RemoveNames(ctx context.Context, n Names) error {
	return h.changeNames(ctx, http.MethodDelete, n)
}

func (h Host) changeNames(ctx context.Context, method string, n Names) error {
	owner := externOwner
	var attachments []api.Attachment
	if n.Container != "" {
		c, err := h.findRunning(ctx, n.Container)
		if err != nil {
			return err
		}
		if n.Name == "" && method == http.MethodPut {
			n.Name = c.FQDN()
		}
		owner = c.ID
		if attachments, err = h.attachedUnderOtherIDs(ctx, c); err != nil {
			return err
		}
		if len(n.Addrs) == 0 {
			if n.Addrs, err = h.addressesOf(c); err != nil {
				return err
			}
		}
	}
	if h.Client.Strict && method == http.MethodPut {
		if n.Name == "" {
			return fmt.Errorf("the host name of %s has no domain; specify a name with --name", n.Container)
		}
		if len(n.Addrs) == 0 {
			return fmt.Errorf("%s has no address on the overlay; attach it first", n.Container)
		}
	}
	if n.Name == "" && method == http.MethodPut {
		fmt.Fprintf(h.Warnings, "The host name of %s has no domain: give a name\n", n.Container)
		return nil
	}

	for _, addr := range n.Addrs {
		owners := []string{ownerOf(addr, attachments, owner)}
		if method == http.MethodDelete && owners[0] != owner {
			owners = append(owners, owner) // the name may be older than the attachment, or from release 0.9
		}

		for _, owner := range owners {
			if err := h.name(ctx, method, owner, addr, n.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// attachedUnderOtherIDs returns the attachments of a bare network namespace, unless one of them has the ID that
// Find has derived from the namespace. A detach removes only the names that belong to the attachment's own ID.
func (h Host) attachedUnderOtherIDs(ctx context.Context, c container.Container) ([]api.Attachment, error) {
	if !h.Client.Strict || c.Name != "" {
		return nil, nil
	}
	report, err := h.Client.ReportOf(ctx, match.Query(c.NetNS))
	if err != nil {
		return nil, err
	}

	found := match.Attachments(report, c.NetNS)
	for _, att := range found {
		isSharer := slices.ContainsFunc(att.Sharers, func(s api.Sharer) bool { return s.Container == c.ID })
		if att.ID == c.ID || att.Container == c.ID || isSharer {
			return nil, nil
		}
	}
	return found, nil
}

// ownerOf returns the owner for a name of addr: the attachment with that address, or else the first attachment.
// Without attachments, it returns fallback.
func ownerOf(addr netip.Addr, attachments []api.Attachment, fallback string) string {
	if len(attachments) == 0 {
		return fallback
	}

	i := slices.IndexFunc(attachments, func(att api.Attachment) bool { return overlayip.Has(att.Addresses, addr) })
	att := attachments[max(i, 0)]
	return cmp.Or(att.Container, att.ID)
}

// addressesOf returns the addresses of a container on the overlay.
func (h Host) addressesOf(c container.Container) (list []netip.Addr, err error) {
	// Without the bridge, an attached container would seem to have no addresses.
	if _, err := device.Lookup(h.Bridge); h.Client.Strict && errors.Is(err, device.ErrNoDevice) {
		return nil, fmt.Errorf("find the addresses of %s: %w; run the command in the daemon's network namespace, and with its --weave-bridge", c.ID, err)
	}

	found, err := device.ContainersIn(c.NetNS, h.Bridge)
	for _, iface := range found {
		for _, addr := range iface.Addresses {
			list = append(list, addr.Addr())
		}
	}
	return list, err
}
