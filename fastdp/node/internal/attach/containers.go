package attach

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

// Users implements [nodeext.Containers], as do the other exported methods in this file.
func (s *Services) Users(id string) (container string, sharers []nodeext.Sharer) {
	att, _ := s.m.Get(id)
	return att.Container, slices.Clone(att.Sharers)
}

// SetStatus records the health of a Docker container in all of its attachments, including those that it
// shares. If service is not empty, it also makes the container's own attachments backends.
func (s *Services) SetStatus(ctx context.Context, container, service, health string) (err error) {
	for _, att := range s.m.OfContainer(container) {
		id, _, _ := strings.Cut(att.ID, "/") // a further interface
		if (id == container || att.Container == container) && (att.Health != health || att.Service == "" && service != "") {
			err = errors.Join(err, s.m.Update(ctx, att.ID, func(att store.Attachment) error { return s.setStatus(ctx, att, service, health) }))
		} else if sharerIndex(att, container) >= 0 {
			err = errors.Join(err, s.setSharer(ctx, att, nodeext.Sharer{Container: container, Health: health}))
		}
	}
	return err
}

func (s *Services) setStatus(ctx context.Context, before store.Attachment, service, health string) (err error) {
	if !s.m.machine.Present(before) {
		return nil
	}
	att := before
	att.Health = health
	if att.Service == "" && service != "" {
		att.Service, err = s.prepare(ctx, att, service)
	}
	defer s.Refresh(att.ID)
	s.m.PutSoon(att)
	return errors.Join(err, s.m.Names.Replace(before, att))
}

// Share makes a container a backend at the addresses of the attachments in a namespace that belongs to
// another container. It reports whether the namespace has attachments. SetStatus updates the
// container's health afterwards, and removes the container when it has exited.
func (s *Services) Share(ctx context.Context, netns string, sharer nodeext.Sharer) (found bool, err error) {
	shared, err := s.m.machine.Identify(netns)
	if err != nil {
		return false, err
	}
	for _, att := range s.m.InNamespace(shared.Identity) {
		found, err = true, errors.Join(err, s.setSharer(ctx, att, sharer))
	}
	return found, err
}

func sharerIndex(att store.Attachment, container string) int {
	return slices.IndexFunc(att.Sharers, func(s nodeext.Sharer) bool { return s.Container == container })
}

// setSharer adds, updates or removes a sharer of an attachment. An existing sharer keeps its service.
func (s *Services) setSharer(ctx context.Context, of store.Attachment, sharer nodeext.Sharer) error {
	return s.m.Update(ctx, of.ID, func(before store.Attachment) (err error) {
		att, i := before, sharerIndex(before, sharer.Container)
		att.Sharers = slices.Clone(att.Sharers)
		switch {
		case att.Port != of.Port || !s.m.machine.Present(att), i >= 0 && att.Sharers[i].Health == sharer.Health, i < 0 && sharer.Service == "":
			return nil
		case i < 0:
			if sharer.Service, err = s.prepare(ctx, store.Attachment{Network: att.Network, Addresses: att.Addresses}, sharer.Service); err != nil {
				return err
			}
			att.Sharers = append(att.Sharers, sharer)
		case sharer.Health == nodeext.Exited:
			att.Sharers = slices.Delete(att.Sharers, i, i+1)
		default:
			att.Sharers[i].Health = sharer.Health
		}
		defer s.Refresh(att.ID)
		s.m.PutSoon(att)
		return s.m.Names.Replace(before, att)
	})
}
