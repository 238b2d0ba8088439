package dnsserver

import (
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"time"
)

// resolvedStubs are the addresses on which systemd-resolved listens.
var resolvedStubs = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.53:53"), netip.MustParseAddrPort("127.0.0.54:53")}

// hostResolvers finds the resolvers that the host itself uses. It is safe for concurrent use.
type hostResolvers struct {
	etc      resolvConf
	resolved resolvConf // the upstreams of systemd-resolved
	isSelf   func(netip.AddrPort) bool
}

func newHostResolvers(root string, isSelf func(netip.AddrPort) bool, log *slog.Logger) *hostResolvers {
	return &hostResolvers{
		etc: resolvConf{path: filepath.Join(root, "etc/resolv.conf"), log: log},
		// Many hosts do not run systemd-resolved, so problems with its file are not worth a warning.
		resolved: resolvConf{path: filepath.Join(root, "run/systemd/resolve/resolv.conf"), log: slog.New(slog.DiscardHandler)},
		isSelf:   isSelf,
	}
}

// servers returns the resolvers in order of preference. The stub of systemd-resolved comes first
// because it implements the host's split DNS and DNS over TLS. Its upstreams follow, because the
// stub is often disabled to free port 53 while /etc/resolv.conf still points to it.
func (h *hostResolvers) servers(now time.Time) []netip.AddrPort {
	servers := h.etc.servers(now)
	if slices.ContainsFunc(servers, func(s netip.AddrPort) bool { return !slices.Contains(resolvedStubs, s) && !h.isSelf(s) }) {
		return servers
	}
	return slices.Concat(servers, h.resolved.servers(now))
}
