package hostdns

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/godbus/dbus/v5"
	"github.com/miekg/dns"

	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// The names and types in this file are specified in org.freedesktop.resolve1(5).
const (
	resolvedName     = "org.freedesktop.resolve1"
	managerPath      = "/org/freedesktop/resolve1"
	managerInterface = resolvedName + ".Manager"
	linkInterface    = resolvedName + ".Link"

	afInet, afInet6 = 2, 10 // the address families of Linux
)

// busServer is an element of the property DNSEx of a link.
type busServer struct {
	Family  int32
	Address []byte
	Port    uint16 // 0 for the default port
	TLSName string
}

// busDomain is an element of the property Domains of a link.
type busDomain struct {
	Name      string
	RouteOnly bool
}

// busLinkServer is an element of the manager's properties DNS and FallbackDNS.
type busLinkServer struct {
	Index   int32 // 0 for a global server
	Family  int32
	Address []byte
}

// A setting is the value of a link's property. The manager's method "SetLink" + property sets it.
type setting struct {
	property string
	value    any // of the Go type that corresponds to the property's D-Bus type
}

// settings returns the settings of l in the order in which they must be applied. The server comes last,
// because it would get queries for other domains until the domains are set.
func (l link) settings() []setting {
	server := busServer{Family: afInet, Address: l.server.Addr().AsSlice()}
	if l.server.Addr().Is6() {
		server.Family = afInet6
	}
	if l.server.Port() != overlayip.ResolverPort {
		server.Port = l.server.Port()
	}
	var domains []busDomain
	for _, name := range l.domains {
		domains = append(domains, busDomain{Name: name, RouteOnly: true})
	}
	return []setting{
		// The daemon forwards other queries to systemd-resolved, so it must not get them from there.
		{"DefaultRoute", false},
		// A link inherits these two settings from resolved.conf, but our server neither signs nor has TLS.
		{"DNSSEC", "no"},
		{"DNSOverTLS", "no"},
		// Multicast queries on the overlay would let any container answer the host's lookups.
		{"LLMNR", "no"},
		{"MulticastDNS", "no"},
		{"Domains", domains},
		{"DNSEx", []busServer{server}},
	}
}

// isIn reports whether the properties of a link have the value of s.
func (s setting) isIn(properties map[string]dbus.Variant) bool {
	property, ok := properties[s.property]
	actual := reflect.New(reflect.TypeOf(s.value))
	return ok && property.Store(actual.Interface()) == nil && reflect.DeepEqual(actual.Elem().Interface(), s.value)
}

// resolved is one process of systemd-resolved. Its methods fail after that process has exited.
type resolved struct {
	conn  *dbus.Conn
	owner string // its unique name on the bus
}

func (r resolved) call(ctx context.Context, method string, args ...any) *dbus.Call {
	return r.conn.Object(r.owner, managerPath).CallWithContext(ctx, managerInterface+"."+method, 0, args...)
}

// ensure applies the settings of l unless systemd-resolved has them already.
func (r resolved) ensure(ctx context.Context, l link) (changed bool, err error) {
	var path dbus.ObjectPath
	var actual map[string]dbus.Variant
	if err = r.call(ctx, "GetLink", int32(l.index)).Store(&path); err == nil {
		err = r.conn.Object(r.owner, path).CallWithContext(ctx, "org.freedesktop.DBus.Properties.GetAll", 0, linkInterface).Store(&actual)
	}
	if err != nil {
		return false, fmt.Errorf("read the settings of %s from systemd-resolved: %w", l.name, err)
	}
	if _, ok := actual["DNSEx"]; !ok {
		return false, errors.New("systemd-resolved is too old; version 246 or later is required")
	}
	want := l.settings()
	if !slices.ContainsFunc(want, func(s setting) bool { return !s.isIn(actual) }) {
		return false, nil
	}
	for _, s := range want {
		if err := r.call(ctx, "SetLink"+s.property, int32(l.index), s.value).Err; err != nil {
			return false, fmt.Errorf("set %s of %s in systemd-resolved: %w", s.property, l.name, err)
		}
	}
	return true, nil
}

// revert removes all settings of an interface. It succeeds if the interface is gone, or if systemd-networkd
// manages it, because our settings are no longer in effect in either case.
func (r resolved) revert(ctx context.Context, index int) error {
	err := r.call(ctx, "RevertLink", int32(index)).Err
	if err != nil && !isBusError(err, resolvedName+".NoSuchLink") && !isBusError(err, resolvedName+".LinkBusy") {
		return fmt.Errorf("revert interface %d in systemd-resolved: %w", index, err)
	}
	return nil
}

// hasOnlyFallback reports whether systemd-resolved has fallback servers, and no other servers except on the
// interface with the given index.
func (r resolved) hasOnlyFallback(ctx context.Context, index int) (bool, error) {
	fallback, err := r.servers(ctx, "FallbackDNS")
	if err != nil || len(fallback) == 0 {
		return false, err
	}
	servers, err := r.servers(ctx, "DNS")
	return !slices.ContainsFunc(servers, func(s busLinkServer) bool { return int(s.Index) != index }), err
}

func (r resolved) servers(ctx context.Context, property string) (list []busLinkServer, err error) {
	manager := r.conn.Object(r.owner, managerPath)
	if err := manager.CallWithContext(ctx, "org.freedesktop.DBus.Properties.Get", 0, managerInterface, property).Store(&list); err != nil {
		return nil, fmt.Errorf("read %s from systemd-resolved: %w", property, err)
	}
	return list, nil
}

// query makes systemd-resolved look up the domain's SOA record via l. Our server always has that record.
func (r resolved) query(ctx context.Context, l link, domain string) error {
	const noFlags = uint64(0)
	if err := r.call(ctx, "ResolveRecord", int32(l.index), domain, uint16(dns.ClassINET), dns.TypeSOA, noFlags).Err; err != nil {
		return fmt.Errorf("systemd-resolved cannot query the DNS server at %s: %w", l.server, err)
	}
	return nil
}
