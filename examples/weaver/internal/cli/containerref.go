package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// containerHelp describes the names that package match accepts, for the help of a command.
const containerHelp = `A container is given by its Docker name, its ID or the first 8 digits of the ID, [NAMESPACE/]POD, a
DNS name, an address on the overlay network, or a network namespace of this host.`

// lookUpContainer finds a running Docker container. It returns the zero Container, and no error,
// if ref is a network namespace.
func lookUpContainer(ctx context.Context, ref string) (c container.Container, err error) {
	ref = input.Trim(ref)
	_, none := namespace.Resolve(ref)
	if !errors.Is(none, namespace.ErrNotFound) {
		return c, nil
	}
	if c, err = (docker.Engine{}).Find(ctx, ref); err != nil { // the container may run on another host
		return container.Container{}, fmt.Errorf("%w; %w", none, err)
	}
	if c.NetNS == "" {
		return c, fmt.Errorf("container %s is not running (state: %s)", ref, c.State)
	}
	return c, nil
}

// containerRef translates the names that the daemon cannot resolve. It returns the ID of a running Docker
// container, the absolute path of a namespace, and any other text as it is.
func containerRef(ctx context.Context, ref string) string {
	if c, _ := lookUpContainer(ctx, ref); c.NetNS != "" {
		return c.ID
	}
	return absoluteIfFile(ref)
}

// absolute returns the path of a network namespace as the daemon needs it, because the daemon has another
// working directory. It returns a name as it is.
func absolute(netns string) string {
	if netns = input.Trim(netns); !strings.Contains(netns, "/") {
		return netns
	}
	path, _ := filepath.Abs(netns) // it fails if the working directory was removed
	return cmp.Or(path, netns)
}

// absoluteIfFile is like absolute for text in which a slash need not mean a path, as in NAMESPACE/POD.
func absoluteIfFile(ref string) string {
	if _, err := os.Stat(input.Trim(ref)); err != nil {
		return input.Trim(ref)
	}
	return absolute(ref)
}

// finder finds the containers of Docker, and the containers that the daemon knows by any other name.
type finder struct{ client *api.Client }

// Find implements [container.Finder]. It leaves network namespaces to its caller, which needs no daemon for them.
func (f finder) Find(ctx context.Context, ref string) (container.Container, error) {
	c, errDocker := docker.Engine{}.Find(ctx, ref)
	if _, err := namespace.Resolve(ref); errDocker == nil || err == nil {
		return c, errDocker
	}
	report, _ := f.client.ReportOf(ctx, match.Query(ref)) // empty without a daemon
	found, err := match.Container(report, ref)
	if errors.Is(err, api.ErrNotAttached) {
		return c, errDocker
	}
	if err != nil {
		return c, err
	}
	c = container.Container{ID: cmp.Or(found[0].Container, found[0].ID)}
	if !namespace.Gone(found[0].NetNS) {
		c.NetNS = found[0].NetNS
	}
	return c, nil
}
