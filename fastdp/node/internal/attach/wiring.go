package attach

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/engine/backoff"
)

// Ports is the sorted list of the attachments' ports that exist, as [hostnet.Attacher] returns it.
type Ports []string

// Has reports whether a port exists.
func (p Ports) Has(port string) bool {
	_, found := slices.BinarySearch(p, port)
	return found
}

// unwire removes a veth pair or a TAP device, if it exists, and then its access rules.
func (m *Manager) unwire(ctx context.Context, port string) error {
	if port == "" {
		return nil
	}
	m.Moves.unwatch(port)
	if err := m.cfg.Host.Detach(ctx, port); err != nil {
		return err
	}
	m.cfg.Rules.Remove(port)
	return nil
}

// vacateTime is how long Vacate waits, because it cannot remove an interface by force. The kernel removes one
// batch of namespaces at a time, which is slow on a busy host.
const vacateTime = 10 * time.Second

// awaitEnd waits until the interface of an attachment is gone.
func (m *Manager) awaitEnd(ctx context.Context, old store.Attachment, timeout time.Duration) error {
	for end := time.Now().Add(timeout); m.machine.Present(old); {
		if !time.Now().Before(end) {
			place := cmp.Or(old.Path(), "another namespace")
			if old.TAP {
				place = "a virtual machine"
			}
			return fmt.Errorf("%s is already attached as %s in %s; detach it first", old.ID, cmp.Or(old.Interface, old.Port), place)
		}
		if err := backoff.Sleep(ctx, machine.TeardownPoll); err != nil {
			return err
		}
	}
	return nil
}

// Missing returns the IDs of the attachments whose container is still running but has lost its interface.
func (m *Manager) Missing(list []store.Attachment, ports Ports) (ids []string) {
	for _, att := range list {
		if ports.Has(att.Port) || att.Health == nodeext.Exited || m.machine.Gone(att.Ref()) || m.Working(att.ID) {
			continue
		}
		// Without cookies, a successor may have both the path and the identity of the namespace.
		successor := func(other store.Attachment) bool {
			return other.Interface == att.Interface && ports.Has(other.Port)
		}
		if att.Namespace.Unique() || !slices.ContainsFunc(m.withIdentity(att.Namespace), successor) {
			ids = append(ids, att.ID)
		}
	}
	return ids
}
