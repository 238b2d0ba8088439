package nodetest

import (
	"context"

	"github.com/overweave/overweave/internal/engine/chans"
)

// HideCookies makes the kernel behave like Linux before 5.14, where a namespace has only its inode number.
func (h *Host) HideCookies() { h.kernel.noCookies = true }

// RenameNetNS gives a namespace another path.
func (h *Host) RenameNetNS(old, next string) {
	k := h.kernel
	k.mu.Lock()
	defer k.mu.Unlock()
	old, next = netNSPath(old), netNSPath(next)
	list := k.fake.Attachments(old)
	k.fake.RemoveNetNS(old)
	k.fake.AddNetNS(next)
	for _, a := range list {
		a.NetNS = next
		if _, err := k.fake.Attach(context.Background(), a); err != nil {
			h.network.t.Fatal(err)
		}
	}
	k.namespaces[next] = k.namespaces[old]
	delete(k.namespaces, old)
	chans.Wake(k.changed)
}

// RemovePort deletes the interface of a workload, and leaves its namespace.
func (h *Host) RemovePort(port string) error { return h.kernel.RemovePair(port) }
