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
