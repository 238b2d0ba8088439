package docker

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// ProxyAddresses returns the addresses on which the proxy listens.
func (f *Feature) ProxyAddresses() []string { return f.listeners.Addresses }

// provideWait puts the waiting program into the directory for containers. If that fails, as on a full disk, an earlier version does as well.
func (f *Feature) provideWait(dir string) error {
	err := wait.Provide(dir, f.cfg.NoMulticastRoute)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("install the wait program for proxied containers: %w", err)
	if _, missing := os.Stat(filepath.Join(dir, filepath.Base(wait.Path))); missing != nil || errors.Is(err, wait.ErrDynamic) {
		return err
	}
	f.core.Log().Warn("wait program not updated, using the previous version", "err", err)
	return nil
}

// openProxy opens the proxy for Docker's API.
func (f *Feature) openProxy(waitDir string) error {
	c := f.cfg
	upstream := f.watcher.API().DaemonHost()
	addresses, security, err := c.proxyListeners(upstream)
	if err != nil {
		return err
	}
	if len(c.Listen) == 0 && !c.proxyMayUseTCP() && isTCP(proxy.DefaultAddress(upstream)) {
		f.core.Log().Warn("Docker proxy listens only on its Unix socket; pass --tlsverify to serve TCP as Docker does", "addr", proxy.DefaultSocket)
	}

	p := proxy.Config{
		API: f.watcher.API(), CurrentAPI: f.watcher.API, Await: f.watcher.Await, AwaitExec: f.watcher.AwaitExec, WaitDir: waitDir, Domain: f.core.Config().DNSDomain, OnlyIfAsked: c.OnlyIfAsked,
		HostnameLabel: c.HostnameLabel, HostnameMatch: c.HostnameMatch, HostnameReplacement: c.HostnameReplacement, Log: f.core.Log(),
	}
	if !f.core.Config().NoDNS && !c.WithoutDNS {
		p.Resolver = f.resolver
		f.core.Hooks().Report = append(f.core.Hooks().Report, func(r *api.Report) {
			r.Problems = append(r.Problems, checkResolver(r, f.resolver())...)
		})
	}
	if c.RewriteInspect {
		p.Find = func(id string) (addr netip.Prefix, mac string, ok bool) {
			att, _ := f.core.Attachments().Get(id)
			if len(att.Addresses) == 0 {
				return addr, "", false
			}
			v4, v6 := overlayip.Split(att.Addresses)
			return append(v4, v6...)[0], macOf(att), true
		}
	}
	if f.proxy, err = proxy.New(p); err != nil {
		return err
	}
	f.listeners, err = proxy.Listen(addresses, strings.TrimPrefix(upstream, "unix://"), security)
	f.core.OnClose(f.listeners.Close)
	return err
}

// proxyListeners returns the addresses of a proxy for the Docker at upstream, and its TLS configuration, which may be nil.
func (c Config) proxyListeners(upstream string) (addresses []string, security *tls.Config, err error) {
	switch {
	case len(c.Listen) > 0:
		addresses = c.Listen
	case c.proxyMayUseTCP():
		addresses = []string{proxy.DefaultAddress(upstream)}
	default:
		addresses = []string{"unix://" + proxy.DefaultSocket}
	}

	security, err = c.TLS.Config()
	if security != nil && !slices.ContainsFunc(addresses, isTCP) {
		err = errors.New("--tls and --tlsverify apply only to TCP, but the proxy listens only on a Unix socket; add -H tcp://HOST:PORT")
	}
	return addresses, security, err
}

// isTCP reports whether a listen address of the proxy is not the path of a Unix socket.
func isTCP(address string) bool {
	return !strings.HasPrefix(strings.TrimPrefix(address, "unix://"), "/")
}

// macOf returns the MAC address of a container's interface, "" if the container has just ended.
func macOf(att api.Attachment) (mac string) {
	_ = namespace.Do(att.NetNS, func() error {
		link, err := net.InterfaceByName(att.Interface)
		if err == nil {
			mac = link.HardwareAddr.String()
		}
		return err
	})
	return mac
}

// resolver returns the address at which containers reach the DNS server: that of Docker's bridge, unless it listens elsewhere.
func (f *Feature) resolver() netip.Addr {
	if listen, err := netip.ParseAddrPort(f.core.Config().DNSListen); err == nil && !listen.Addr().IsUnspecified() {
		return listen.Addr()
	}
	addrs, err := device.Addresses(cmp.Or(f.cfg.Bridge, "docker0"))
	if err != nil || len(addrs) == 0 {
		return netip.Addr{}
	}
	return addrs[0].Addr()
}

// checkResolver warns if the proxy gives its containers an address that the DNS server has left to another
// server. Their users have not chosen that address, so they would not know why the overlay's names fail.
func checkResolver(r *api.Report, resolver netip.Addr) []problem.Problem {
	explained := slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Code == problem.DNSNotListening })
	if r.DNS == nil || !resolver.IsValid() || explained {
		return nil
	}

	for _, listen := range r.DNS.Server.Addresses {
		if listen.Addr() == resolver || listen.Addr().IsUnspecified() {
			return nil
		}
	}

	p := problem.DNSNotListening.New(resolver.String(), "the Docker proxy's containers send their DNS queries to %s, which belongs to another server", resolver)
	p.Remedy = "bind that server to other addresses, or let it forward the overlay's domain to the address that \"weaver expose\" prints"
	p.Warning = true
	return []problem.Problem{p}
}
