package docker

import (
	"context"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/input"
)

// containers carries out what the watcher of Docker's events decides about containers.
type containers struct{ core Daemon }

// Attach accepts the addresses that Weave Net's proxy accepts. A container whose host name is not a valid DNS
// name starts without that name.
func (c containers) Attach(ctx context.Context, r api.AttachRequest) (api.Attachment, error) {
	r.AllowNetworkAddress = true
	r.Names = slices.DeleteFunc(slices.Clone(r.Names), func(name string) bool {
		_, err := input.HostName(name)
		return err != nil
	})
	return c.core.Attachments().Attach(ctx, r)
}

func (c containers) Detach(ctx context.Context, r api.DetachRequest) error {
	return c.core.Attachments().Detach(ctx, r)
}

func (c containers) SetStatus(ctx context.Context, container, service string, health api.Health) error {
	return core.Reword(c.core.Ext().Containers.SetStatus(ctx, container, service, string(health)))
}

func (c containers) Share(ctx context.Context, netns string, s api.Sharer) (bool, error) {
	found, err := c.core.Ext().Containers.Share(ctx, netns, nodeext.Sharer{Container: s.Container, Service: s.Service, Health: string(s.Health)})
	return found, core.Reword(err)
}

func (c containers) Sharers() (ids []string) {
	for _, att := range c.core.Attachments().List() {
		for _, s := range att.Sharers {
			ids = append(ids, s.Container)
		}
	}
	return ids
}
