package flows

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/internal/format/input"
)

// Limits on the records or edges in a result. An RPC response holds 5 MiB, and a record with long
// names takes about 1 KiB.
const (
	DefaultLimit = 50
	MaxLimit     = 4000
)

// Filter selects records or edges. All conditions must hold, and zero values match everything.
type Filter struct {
	// From, To and With match the source, the destination or either end; see matchEnd.
	From, To, With string
	// Containers maps the values of From, To and With to the containers that they name in other ways, such
	// as by an ID. Each container is an address and the name of its owner, because an earlier owner of the
	// address must not match.
	Containers map[string][]flowlog.Endpoint `json:",omitempty"`
	// Namespace and Host match either end.
	Namespace, Host string
	// Port matches the port of the destination or of its Service.
	Port     uint16
	Protocol uint8
	Denied   bool
	// Since excludes connections whose last packet is older.
	Since time.Duration
	// Limit is the number of results, of which the newest are returned.
	Limit int
}

var protocols = map[string]uint8{"icmp": 1, "igmp": 2, "tcp": 6, "udp": 17, "icmpv6": 58, "sctp": 132}

// protocolName returns a name such as "tcp" or "protocol 47".
func protocolName(number uint8) string {
	for name, n := range protocols {
		if n == number {
			return name
		}
	}
	return "protocol " + strconv.Itoa(int(number))
}

// ParseFilter reads the parameters of a request. They have the names of the fields in lower case. An
// error starts with the name of the parameter.
func ParseFilter(values url.Values) (f Filter, err error) {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		text := input.Trim(values.Get(name))
		if err := f.set(name, text); err != nil {
			return f, fmt.Errorf("%s %q: %w", name, text, err)
		}
	}
	return f, nil
}

func (f *Filter) set(name, text string) (err error) {
	number := func(most uint64) uint64 {
		n, parseErr := strconv.ParseUint(text, 10, 64)
		if parseErr != nil || n < 1 || n > most {
			err = fmt.Errorf("want a number from 1 to %d", most)
		}
		return n
	}
	texts := map[string]*string{"from": &f.From, "to": &f.To, "with": &f.With, "namespace": &f.Namespace, "host": &f.Host}
	switch name {
	case "from", "to", "with", "namespace", "host":
		if *texts[name] = text; text == "" || len(text) > 1024 {
			return errors.New("want a name of 1 to 1024 bytes")
		}
		if addr, _, found := strings.Cut(text, "/"); found && parsePrefix(addr).IsValid() && !parsePrefix(text).IsValid() {
			return errors.New("invalid CIDR")
		}
	case "port":
		f.Port = uint16(number(65535))
	case "limit":
		f.Limit = int(number(MaxLimit))
	case "protocol":
		if f.Protocol = protocols[strings.ToLower(text)]; f.Protocol == 0 {
			if f.Protocol = uint8(number(255)); err != nil {
				return errors.New("want tcp, udp, sctp, icmp, icmpv6 or a number from 1 to 255")
			}
		}
	case "denied":
		if f.Denied, err = strconv.ParseBool(text); err != nil {
			return errors.New("want true or false")
		}
	case "since":
		if f.Since, err = time.ParseDuration(text); err != nil || f.Since <= 0 {
			return errors.New("want a positive duration such as 90s or 5m")
		}
	default:
		return errors.New("unknown parameter")
	}
	return err
}

// limit returns the number of results, which is within bounds even if a peer sent the filter.
func (f Filter) limit(standard int) int { return min(max(cmp.Or(f.Limit, standard), 1), MaxLimit) }

// parsePrefix parses a CIDR or an address, and returns the zero Prefix for anything else.
func parsePrefix(text string) netip.Prefix {
	if addr, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		return netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen())
	}
	p, _ := netip.ParsePrefix(text)
	return p
}

// matcher returns a function that applies the filter to the names and addresses of an edge.
func (f Filter) matcher() func(*Edge) bool {
	from, to, with := f.matchEnd(f.From), f.matchEnd(f.To), f.matchEnd(f.With)
	either := func(want, a, b string) bool {
		return want == "" || strings.EqualFold(want, a) || strings.EqualFold(want, b)
	}
	return func(e *Edge) bool {
		source, destination := &e.Source, &e.Destination
		return (f.Protocol == 0 || f.Protocol == e.Protocol) &&
			(f.Port == 0 || f.Port == destination.Port || f.Port == e.Service.Addr.Port()) &&
			either(f.Namespace, source.Namespace, destination.Namespace) && either(f.Host, source.Host, destination.Host) &&
			from(source, flowlog.Service{}) && to(destination, e.Service) && (with(source, flowlog.Service{}) || with(destination, e.Service))
	}
}

// matchEnd returns a function that matches an address, a CIDR or a name. A name is the name of a
// container, pod, Kubernetes workload, Compose service or Service, with or without the namespace or
// Compose project and a slash in front.
// A service of the overlay matches by its DNS name, with or without the domain and the network.
func (f Filter) matchEnd(text string) func(*flowlog.Endpoint, flowlog.Service) bool {
	prefix := parsePrefix(text)
	scope, name, scoped := strings.Cut(text, "/")
	is := func(hasScope, hasName string) bool {
		return strings.EqualFold(text, hasName) || scoped && hasName != "" && strings.EqualFold(scope, hasScope) && strings.EqualFold(name, hasName)
	}
	isPath := func(path string) bool {
		scope, name, _ := strings.Cut(path, "/")
		return is(scope, name)
	}
	return func(e *flowlog.Endpoint, s flowlog.Service) bool {
		if text == "" || prefix.IsValid() {
			return text == "" || prefix.Contains(e.Addr) || prefix.Contains(s.Addr.Addr())
		}
		if slices.ContainsFunc(f.Containers[text], func(c flowlog.Endpoint) bool { return c.Addr == e.Addr && c.Name == e.Name }) {
			return true
		}
		_, workload, _ := strings.Cut(e.Workload, "/")
		return is(e.Namespace, e.Name) || is(e.Namespace, workload) || isPath(e.Workload) || isPath(e.Compose) || isPath(s.Name) ||
			strings.HasPrefix(s.Name+".", strings.ToLower(text)+".")
	}
}

// recent reports whether a time passes the condition Since.
func (f Filter) recent(t, now time.Time) bool { return f.Since == 0 || now.Sub(t) <= f.Since }
