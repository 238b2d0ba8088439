package attach

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Users implements [nodeext.Containers], as do the other exported methods in this file.
func (m *Manager) Users(id string) (container string, sharers []nodeext.Sharer) {
	att, _ := m.Get(id)
	return att.Container, slices.Clone(att.Sharers)
}

// SetStatus records the health of a Docker container in all of its workloads, including those that it
// shares. If service is not empty, it also makes the container's own workloads backends.
func (m *Manager) SetStatus(ctx context.Context, container, service, health string) (err error) {
	for _, att := range m.OfContainer(container) {
		owner, _, _ := strings.Cut(att.ID, "/") // a further interface
		owns := owner == container || att.Container == container
		changed := att.Health != health || (att.Service == "" && service != "")

		switch {
		case owns && changed:
			err = errors.Join(err, m.report(ctx, att.ID, service, health))
		case att.SharerIndex(container) >= 0:
			err = errors.Join(err, m.share(ctx, att, nodeext.Sharer{Container: container, Health: health}))
		}
	}
	return err
}

func (m *Manager) report(ctx context.Context, id, service, health string) error {
	return m.Update(ctx, id, func(att workload.Record) (err error) {
		if att.Phase != workload.Running {
			return nil
		}

		// The health counts even if the container cannot become a backend.
		report := workload.Report{Health: health}
		if att.Service == "" {
			report.Service, err = m.joinService(ctx, att, service)
		}
		return errors.Join(err, m.do(ctx, att, report))
	})
}

// Share makes a container a backend at the addresses of the workloads in a namespace that belongs to
// another container. It reports whether the namespace has workloads. SetStatus updates the container's
// health afterwards, and removes the container when it has exited.
func (m *Manager) Share(ctx context.Context, netns string, sharer nodeext.Sharer) (found bool, err error) {
	shared, err := m.machine.Identify(netns)
	if err != nil {
		return false, err
	}

	list := m.InNamespace(shared.Identity)
	for _, att := range list {
		err = errors.Join(err, m.share(ctx, att, sharer))
	}
	return len(list) > 0, err
}

// share adds, updates or removes a sharer of a workload, unless the workload's port has changed.
func (m *Manager) share(ctx context.Context, of workload.Record, sharer nodeext.Sharer) error {
	return m.Update(ctx, of.ID, func(att workload.Record) (err error) {
		if att.Phase != workload.Running || att.Port != of.Port {
			return nil
		}

		if att.SharerIndex(sharer.Container) < 0 {
			sharer.Service, err = m.joinService(ctx, att, sharer.Service)
			if err != nil {
				return err
			}
		}
		return m.do(ctx, att, workload.Share{Sharer: sharer})
	})
}

// joinService allocates the virtual addresses of a service for a workload, and returns the service's full
// name. It returns "" for "".
func (m *Manager) joinService(ctx context.Context, att workload.Record, name string) (string, error) {
	full, err := m.Names.ServiceName(att.Network, name)
	if err != nil {
		return "", err
	}
	if err := m.Clients.Allocate(ctx, full, att.Addresses); err != nil {
		return "", err
	}
	return full, nil
}
