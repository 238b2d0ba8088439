package weaveapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/ipam"
)

// cancelled is the answer to requests that were given up, since this peer leaves the cluster.
const cancelled = "cancelled"

// unknownAfter is the time after which a claim with noErrorOnUnknown succeeds although the owner of the range has not answered.
const unknownAfter = time.Second

// claimTime is how long such a claim continues after that.
const claimTime = 10 * time.Minute

// maxBackgroundClaims limits the number of such claims. It is four for each port of a bridge.
const maxBackgroundClaims = 4096

// minSubnet is the size of the smallest subnet.
const minSubnet = 4

func (s server) addAddresses(mux *http.ServeMux) {
	mux.Handle("/ip", methods{"GET": s.owners})
	mux.Handle("/ip/{id}", methods{"GET": s.lookup, "POST": s.allocate, "DELETE": s.freeAll})
	mux.Handle("/ip/{id}/{ip}", methods{"DELETE": s.free})
	mux.Handle("/ip/{id}/{ip}/{bits}", methods{"GET": s.lookup, "POST": s.allocate, "PUT": s.claim})
	mux.Handle("/ring", methods{"GET": s.prime})
	mux.Handle("/ipinfo/defaultsubnet", methods{"GET": func(w http.ResponseWriter, _ *http.Request) { write(w, s.IPAM.DefaultSubnet().String()) }})
	mux.Handle("/ipinfo/tracker", methods{"GET": func(w http.ResponseWriter, _ *http.Request) { write(w, "\n") }}) // there is none
}

// parseCIDR returns the address and prefix length in the path.
func parseCIDR(r *http.Request) (netip.Prefix, error) {
	text := r.PathValue("ip") + "/" + r.PathValue("bits")
	p, err := netip.ParsePrefix(text)
	switch {
	case err != nil:
		return p, fmt.Errorf("invalid CIDR address: %s", text)
	case !p.Addr().Is4():
		return p, fmt.Errorf("invalid Non-IPv4 address not supported: %s", text)
	}
	return p, nil
}

// subnet returns the subnet in the path, or the default one.
func (s server) subnet(r *http.Request) (netip.Prefix, error) {
	if r.PathValue("ip") == "" {
		return s.IPAM.DefaultSubnet(), nil
	}
	p, err := parseCIDR(r)
	switch {
	case err != nil:
	case p != p.Masked():
		err = fmt.Errorf("invalid subnet - bits after network prefix are not all zero: %s", p)
	case 1<<(p.Addr().BitLen()-p.Bits()) < minSubnet:
		err = fmt.Errorf("invalid subnet - smaller than minimum size %d: %s", minSubnet, p)
	}
	return p, err
}

// owners lists the allocations of all owners, or only of the owner in the parameter "owner", which Weave Net lacks.
func (s server) owners(w http.ResponseWriter, r *http.Request) {
	type owned struct {
		ID    string         `json:"containerid"`
		Addrs []netip.Prefix `json:"addrs"`
	}
	var list struct {
		Owned []owned `json:"owned"`
	}

	if id := r.URL.Query().Get("owner"); id == "" {
		for _, o := range s.IPAM.Owners() {
			list.Owned = append(list.Owned, owned{o.Owner, o.Addrs})
		}
	} else if addrs := s.IPAM.Lookup(id, netip.PrefixFrom(netip.IPv4Unspecified(), 0)); len(addrs) > 0 {
		list.Owned = []owned{{id, addrs}}
	}
	httpapi.WriteJSON(w, list)
}

func (s server) lookup(w http.ResponseWriter, r *http.Request) {
	subnet, err := s.subnet(r)
	if err != nil {
		answer(w, err)
		return
	}
	var list []string
	for _, addr := range s.IPAM.Lookup(r.PathValue("id"), subnet) {
		list = append(list, addr.String())
	}
	write(w, strings.Join(list, " "))
}

func (s server) allocate(w http.ResponseWriter, r *http.Request) {
	subnet, err := s.subnet(r)
	if err != nil {
		answer(w, err)
		return
	}
	id := r.PathValue("id")
	s.Host.ReserveInUse(r.Context())
	var addr netip.Prefix
	if _, err = s.IPAM.Verify(r.Context(), id); err == nil { // the client is about to use a stored address
		addr, err = s.IPAM.Allocate(r.Context(), id, subnet)
	}
	if err == nil {
		err = s.record(id, addr.Addr())
	}
	switch {
	case gaveUp(err):
		setCause(w, err)
		write(w, cancelled)
	case err != nil:
		answer(w, err)
	default:
		write(w, addr.String())
	}
}

// record passes a new address to Allocated, and to Anonymous if it has no known owner.
func (s server) record(id string, addr netip.Addr) error {
	if id != hostID && s.Allocated != nil {
		s.Allocated(addr)
	}

	if id != ipam.Anonymous || s.Anonymous == nil {
		return nil
	}
	return s.Anonymous(addr)
}

// A claimer allocates a specific address. The daemon's Host is a claimer that can also take the address from a
// container that has exited on another host.
type claimer interface {
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
}

func (s server) claim(w http.ResponseWriter, r *http.Request) {
	addr, err := parseCIDR(r)
	if err != nil {
		answer(w, err)
		return
	}
	id := r.PathValue("id")
	allocator, ok := s.Host.(claimer)
	if !ok {
		allocator = s.IPAM
	}
	claim := func(ctx context.Context) error {
		if err := s.Host.Vacate(ctx, addr.Addr()); err != nil {
			return err
		}
		if _, err := s.IPAM.Verify(ctx, id); err != nil {
			return err
		}
		if err := allocator.Claim(ctx, id, addr); err != nil {
			return err
		}
		return s.record(id, addr.Addr())
	}
	if s.flag(w, r, "noErrorOnUnknown") {
		err = s.claimInBackground(r.Context(), addr, claim)
	} else {
		err = claim(r.Context())
	}
	switch {
	case gaveUp(err):
		setCause(w, err)
		write(w, cancelled)
	case err != nil:
		http.Error(w, "Unable to claim: "+plain(err), http.StatusBadRequest)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

// claimInBackground returns the result of claim, or nil if claim takes longer than unknownAfter. The
// claim continues in that case, because the container already uses the address.
func (s server) claimInBackground(ctx context.Context, addr netip.Prefix, claim func(context.Context) error) error {
	select {
	case s.claims <- struct{}{}:
	default:
		return fmt.Errorf("%d claims are already waiting for other peers", maxBackgroundClaims)
	}
	ended := make(chan error, 1)
	go func() {
		defer func() { <-s.claims }()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), claimTime)
		defer cancel()
		err := claim(ctx)
		if err != nil {
			s.Log.Warn("address claim failed", "addr", addr, "err", err)
		}
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-time.After(unknownAfter):
		return nil
	}
}

// gaveUp reports whether a request was not fulfilled because this peer leaves the cluster or the client does not wait.
func gaveUp(err error) bool {
	return errors.Is(err, ipam.ErrReleased) || errors.Is(err, context.Canceled)
}

func (s server) free(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	addr, err := parseIP(r)
	if err != nil {
		answer(w, err)
		return
	}
	if err = s.IPAM.Free(r.Context(), id, addr); errors.Is(err, ipam.ErrNotOwned) {
		http.Error(w, fmt.Sprintf("Unable to free: Free: address %s not found for %s", addr, id), http.StatusBadRequest)
		return
	}
	noContent(w, err)
}

func (s server) freeAll(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	err := s.IPAM.FreeAll(r.Context(), id)
	if errors.Is(err, ipam.ErrNotOwned) {
		w.Header().Set(api.CodeHeader, string(api.CodeNoAddresses))
		http.Error(w, "Delete: no addresses for "+id, http.StatusBadRequest)
		return
	}
	noContent(w, err)
}

// prime answers when there is an address ring.
func (s server) prime(w http.ResponseWriter, r *http.Request) { answer(w, s.IPAM.Prime(r.Context())) }
