package weavenet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/weaveapi"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// withAPI adds Weave Net's API to the control socket, unless other hosts can reach addr. The two
// APIs have some paths in common. For those paths, the daemon's own API takes precedence on a Unix
// socket and for [api.Client], unless the request is addressed to [api.WeaveNetHost].
func (f *Feature) withAPI(addr net.Addr, own http.Handler) http.Handler {
	unix := addr.Network() == "unix"
	if !unix && !httpapi.IsLoopback(addr) {
		return own
	}
	both := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		useOwn := !handles(f.mux, r)
		if (unix && r.Host != api.WeaveNetHost || r.Host == api.Host) && !r.URL.Query().Has("format") {
			useOwn = handles(f.core.Mux(), r)
		}
		if useOwn {
			own.ServeHTTP(w, r)
		} else {
			f.mux.ServeHTTP(w, r)
		}
	})
	if unix {
		return both
	}
	return http.NewCrossOriginProtection().Handler(localOnly(both))
}

func handles(mux *http.ServeMux, r *http.Request) bool {
	_, pattern := mux.Handler(r)
	return pattern != ""
}

// localOnly refuses requests from other hosts, whose packets may reach a loopback address if route_localnet is set, and those of
// web pages whose domain resolves to a loopback address (DNS rebinding).
func localOnly(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, err := netip.ParseAddrPort(r.RemoteAddr)
		name := r.Host
		if host, _, err := net.SplitHostPort(name); err == nil {
			name = host
		}
		_, notIP := netip.ParseAddr(strings.Trim(name, "[]"))
		if err != nil || !from.Addr().Unmap().IsLoopback() || notIP != nil && !slices.Contains([]string{"", "localhost", api.Host}, name) {
			http.Error(w, "this API is available only to clients on this host; connect to 127.0.0.1 or localhost", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// apiHost implements [weaveapi.Host].
type apiHost struct {
	nodeext.WeaveNet
	core Daemon
}

func (h apiHost) Expose(addr netip.Prefix, masquerade bool) error {
	return core.Reword(h.WeaveNet.Expose(addr, masquerade))
}

func (h apiHost) Connect(replace bool, peers []string) error {
	return h.core.Connect(replace, peers...)
}
func (h apiHost) Forget(peers []string) error { return h.core.Forget(peers...) }

func (h apiHost) TakeOver(ctx context.Context, name string) (uint64, error) {
	n, err := h.core.TakeOver(ctx, name)
	if errors.Is(err, core.ErrUnknownPeer) {
		err = fmt.Errorf("no peer %s has or had addresses: %w", name, weaveapi.ErrUnknownPeer)
	}
	return n, err
}
