package docker

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/containerd/errdefs"
	dockercontainer "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/fastdp/allow"
)

// Engine finds the containers of a Docker engine.
type Engine struct {
	// Host is the address of its API, as for [Dial].
	Host string
}

var _ container.Finder = Engine{}

// Find implements [container.Finder].
func (e Engine) Find(ctx context.Context, ref string) (container.Container, error) {
	found, err := e.inspect(ctx, ref)
	c := describe(found)
	if err == nil && c.IsElsewhere() {
		err = fmt.Errorf("container %s is on another host: DOCKER_HOST points to a remote engine", ref)
	}
	return c, err
}

// Names returns the DNS names that Weave Net would register for a container. It returns nil if
// Docker is unavailable.
func (e Engine) Names(ctx context.Context, id, domain string) []string {
	if id == "" {
		return nil
	}
	c, err := e.inspect(ctx, id)
	if err != nil {
		return nil
	}
	return slices.Sorted(slices.Values(names(c, nil, domain)))
}

func (e Engine) inspect(ctx context.Context, ref string) (c dockercontainer.InspectResponse, err error) {
	api, err := Dial(e.Host)
	if err != nil {
		return c, err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	found, err := api.ContainerInspect(ctx, ref, client.ContainerInspectOptions{})
	switch {
	case errdefs.IsNotFound(err):
		return c, fmt.Errorf("%w: %s", container.ErrUnknown, ref)
	case err != nil:
		return c, fmt.Errorf("docker: %w", err)
	}
	return found.Container, nil
}

// describe returns what other packages need to know of a container.
func describe(c dockercontainer.InspectResponse) container.Container {
	out := container.Container{ID: c.ID, Name: strings.TrimPrefix(c.Name, "/"), HostsPath: c.HostsPath}
	if c.Config != nil {
		out.Hostname, out.Domainname = c.Config.Hostname, c.Config.Domainname
		out.AllowFrom, out.AllowTo, out.InvalidRules = accesslabel.Text(c.Config.Labels)
		if service := c.Config.Labels["com.docker.compose.service"]; service != "" {
			out.Compose = c.Config.Labels["com.docker.compose.project"] + "/" + service
		}
	}
	if c.State != nil {
		out.State, out.PID = string(c.State.Status), c.State.Pid

		// Labels cannot change, so a container that has run before must be able to run again.
		finished, _ := time.Parse(time.RFC3339Nano, c.State.FinishedAt) // an invalid time counts as never
		out.StoredLists = !finished.IsZero() && allow.CheckNewText(out.AllowFrom, out.AllowTo) != nil
	}
	if out.PID != 0 {
		out.NetNS = fmt.Sprintf("/proc/%d/ns/net", out.PID)
	}
	return out
}

// shortID is the length of the beginning of the ID, which Docker adds to the aliases.
const shortID = 12

// names returns the full DNS names of a container: its name, its host name if that is in the domain, and its aliases on a network.
func names(c dockercontainer.InspectResponse, aliases []string, domain string) []string {
	self := describe(c)
	list := []string{self.Name}
	if host := self.FQDN(); strings.HasSuffix(host, "."+strings.Trim(domain, ".")) {
		list = append(list, host)
	}
	for _, alias := range aliases {
		if len(alias) != shortID || !strings.HasPrefix(c.ID, alias) {
			list = append(list, alias)
		}
	}
	return inDomain(list, domain)
}

// maxLabel is the longest label of a DNS name (RFC 1035, section 2.3.4).
const maxLabel = 63

// hostNames returns the further names by which Docker's DNS server knows a container.
func hostNames(c dockercontainer.InspectResponse, domain string) []string {
	names := []string{describe(c).Hostname, c.ID[:min(shortID, len(c.ID))]}
	if len(names[0]) > maxLabel && !strings.Contains(names[0], ".") { // Linux allows one byte more than DNS does
		names = names[1:]
	}
	return inDomain(names, domain)
}

// inDomain adds the domain to the names that lack it. It omits empty names and duplicates.
func inDomain(names []string, domain string) (list []string) {
	domain = "." + strings.Trim(domain, ".")
	for _, name := range names {
		if full := strings.TrimSuffix(strings.TrimSuffix(name, "."), domain) + domain; name != "" && !slices.Contains(list, full) {
			list = append(list, full)
		}
	}
	return list
}

// links parses the links of an endpoint, which have the form NAME:ALIAS or /NAME:/CONTAINER/ALIAS. It
// omits the links without an alias.
func links(list []string) map[string]string {
	aliases := map[string]string{}
	for _, link := range list {
		if name, alias, found := strings.Cut(strings.ToLower(link), ":"); found && path.Base(name) != path.Base(alias) {
			aliases[path.Base(alias)] = path.Base(name)
		}
	}
	return aliases
}
