package optional

import (
	"context"
	"net/netip"
)

type overlayRoutesKey struct{}

// WithOverlayRoutes returns a context for mesh.Router.Run. via reports whether the host routes an
// address into the overlay network, and must be safe for concurrent use. The router does not try a
// published address of that kind, because the connection would depend on itself.
func WithOverlayRoutes(ctx context.Context, via func(netip.Addr) bool) context.Context {
	return context.WithValue(ctx, overlayRoutesKey{}, via)
}

// ViaOverlay calls the function that was passed to WithOverlayRoutes. It reports false if there is none.
func ViaOverlay(ctx context.Context, addr netip.Addr) bool {
	via, ok := ctx.Value(overlayRoutesKey{}).(func(netip.Addr) bool)
	return ok && via(addr)
}

type backupUplinksKey struct{}

// BackupUplinks is implemented by a sleeve.Uplinks that can read the host's routing rules.
type BackupUplinks interface {
	// BackupSources returns one source address for each uplink that leads to an address, apart from the
	// uplink that the routing table prefers. It is safe for concurrent use.
	BackupSources(to netip.Addr) []netip.Addr
}

// WithBackupUplinks returns a context for mesh.Router.Run. The router dials through the backup uplinks if
// a peer does not answer on the preferred uplink.
func WithBackupUplinks(ctx context.Context, u BackupUplinks) context.Context {
	return context.WithValue(ctx, backupUplinksKey{}, u)
}

// BackupUplinksOf returns the value that was passed to WithBackupUplinks, or nil.
func BackupUplinksOf(ctx context.Context) BackupUplinks {
	u, _ := ctx.Value(backupUplinksKey{}).(BackupUplinks)
	return u
}
