package weaveapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
)

func (s server) addNames(mux *http.ServeMux) {
	mux.Handle("/name", methods{"GET": s.names, "DELETE": s.removeName})
	mux.Handle("/name/{id}", methods{"DELETE": s.removeName})
	mux.Handle("/name/{id}/{ip}", methods{"PUT": s.addName, "DELETE": s.removeName})
	text := func(f func() string) methods {
		return methods{"GET": func(w http.ResponseWriter, _ *http.Request) { write(w, f()) }}
	}
	mux.Handle("/domain", text(s.Names.Domain))
	mux.Handle("/dns-address-port", text(s.dnsAddress))
	mux.Handle("/dns-address", text(func() string {
		host, _, _ := net.SplitHostPort(s.dnsAddress()) // it is that of a listener
		return host
	}))
}

func (s server) dnsAddress() string { return s.Report(api.Query{}).DNS.Address }

// parseIP returns the address in the path, the zero value if there is none.
func parseIP(r *http.Request) (netip.Addr, error) {
	text := r.PathValue("ip")
	if text == "" {
		return netip.Addr{}, nil
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return addr, fmt.Errorf("invalid IP Address: %s", text)
	}
	return addr, nil
}

// addName ignores names that cannot be registered, as Weave Net does: outside of the domain, or without an IPv4 address.
func (s server) addName(w http.ResponseWriter, r *http.Request) {
	addr, err := parseIP(r)
	if name := r.FormValue("fqdn"); err == nil && name != "" {
		register := s.Names.Register
		if s.AddName != nil {
			register = s.AddName
		}
		err = register(name, r.PathValue("id"), addr)
	} else if err == nil {
		s.ignored(w, r, errors.New("parameter fqdn is missing; send it in the URL or as application/x-www-form-urlencoded"))
	}
	if errors.Is(err, dns.ErrOutsideDomain) || errors.Is(err, dns.ErrNotIPv4) {
		s.ignored(w, r, err)
		err = nil
	}
	noContent(w, err)
}

func (s server) removeName(w http.ResponseWriter, r *http.Request) {
	addr, err := parseIP(r)
	match := dns.Match{Name: r.URL.Query().Get("fqdn"), Owner: r.PathValue("id"), Addr: addr}
	if err == nil && match.Name == "" && (r.ContentLength > 0 || len(r.Form) > 0 && !r.Form.Has("fqdn")) {
		s.ignored(w, r, errors.New("only the URL parameter fqdn selects a name, so all matching names were removed"))
	}
	switch {
	case err != nil:
	case match == dns.Match{}:
		s.Names.UnregisterAll()
	default:
		s.Names.Unregister(match)
	}
	noContent(w, err)
}

// names sends all entries, with tombstones. Weave Net sends them only to clients that accept nothing but JSON.
func (s server) names(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Accept") != "application/json" {
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	type entry struct {
		ContainerID string
		Origin      uint64
		Addr        netip.Addr
		Hostname    string
		Version     int64
		Tombstone   int64
	}
	var list []entry
	for _, e := range s.Names.Entries() {
		list = append(list, entry{e.Owner, uint64(e.Origin), e.Addr, e.Hostname, e.Version, e.Tombstone})
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_ = json.NewEncoder(w).Encode(list)
}
