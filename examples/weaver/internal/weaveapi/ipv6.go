package weaveapi

import (
	"net/http"
	"net/netip"
	"strings"
)

// hostID owns the host's addresses.
const hostID = "weave:expose"

// addHostAddresses6 adds routes for the host's addresses that also accept IPv6.
func (s server) addHostAddresses6(mux *http.ServeMux) {
	byFamily := func(v4, v6 http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			switch r.SetPathValue("id", hostID); {
			case strings.Contains(r.PathValue("ip"), ":"):
				v6(w, r)
			case s.IPAM == nil:
				http.NotFound(w, r)
			default:
				v4(w, r)
			}
		}
	}
	if s.IPAM == nil {
		mux.Handle("/ring", methods{"GET": func(w http.ResponseWriter, r *http.Request) { answer(w, s.IPv6.Prime(r.Context())) }})
	}
	mux.Handle("/ip/"+hostID+"/{ip}", methods{"DELETE": byFamily(s.free, s.free6)})
	mux.Handle("/ip/"+hostID+"/{ip}/{bits}", methods{
		"GET": byFamily(s.lookup, s.lookup6), "POST": byFamily(s.allocate, s.allocate6), "PUT": byFamily(s.claim, s.claim6),
	})
}

// hostCIDR is like parseCIDR for an address of the host, which may be IPv6.
func (s server) hostCIDR(r *http.Request) (netip.Prefix, error) {
	p, err := parseCIDR(r)
	if s.IPv6 != nil && p.Addr().Is6() {
		err = nil
	}
	return p, err
}

func (s server) lookup6(w http.ResponseWriter, r *http.Request) {
	subnet, err := s.hostCIDR(r)
	if err != nil {
		answer(w, err)
		return
	}
	var list []string
	for _, addr := range s.IPv6.Lookup(hostID, subnet) {
		list = append(list, addr.String())
	}
	write(w, strings.Join(list, " "))
}

func (s server) allocate6(w http.ResponseWriter, r *http.Request) {
	addr, err := s.hostCIDR(r)
	if err == nil {
		addr, err = s.IPv6.Allocate(r.Context(), hostID, addr)
	}
	if err != nil {
		answer(w, err)
		return
	}
	write(w, addr.String())
}

func (s server) claim6(w http.ResponseWriter, r *http.Request) {
	addr, err := s.hostCIDR(r)
	if err == nil {
		err = s.IPv6.Claim(r.Context(), hostID, addr)
	}
	noContent(w, err)
}

func (s server) free6(w http.ResponseWriter, r *http.Request) {
	addr, err := parseIP(r)
	if err == nil {
		err = s.IPv6.Free(r.Context(), hostID, addr)
	}
	noContent(w, err)
}
