package weaveapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"unicode"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam"
)

// Config holds the parts of the daemon that the API exposes.
type Config struct {
	// Report returns parts of the state of the daemon.
	Report func(api.Query) api.Report
	// IPAM allocates addresses, and Names holds the DNS records. If either is nil, its routes are
	// not registered.
	IPAM  *ipam.Allocator
	Names *dns.Table
	// IPv6, if not nil, extends the API to the IPv6 addresses of the host itself, whose ID is
	// "weave:expose". As in Weave Net, the API has only IPv4 addresses for other IDs.
	IPv6 *ipam.BlockAllocator
	// AddName, if not nil, is called instead of Names.Register, so that the daemon can store the name.
	AddName func(name, owner string, addr netip.Addr) error
	// Anonymous, if not nil, is called for each address allocated to the ID [ipam.Anonymous],
	// before the response is sent.
	Anonymous func(netip.Addr) error
	// Allocated, if not nil, is called for each address that is allocated or claimed for a container, before the
	// response is sent. The client may connect the container by itself.
	Allocated func(netip.Addr)
	// Unrestrict, if not nil, lets the host route for any machine. It is called when a client of Weave Net, or the
	// weave command, exposes the host.
	Unrestrict func() error
	// Host changes the host and the mesh.
	Host Host
	// ProxyAddresses returns the listen addresses of the Docker API proxy. It is nil if the proxy
	// is disabled.
	ProxyAddresses func() []string
	// Log receives the requests that were ignored although their response reports success, as in
	// Weave Net. If it is nil, nothing is logged.
	Log *slog.Logger
}

// Host is implemented by the daemon.
type Host interface {
	// Expose gives the host an address on the overlay.
	Expose(addr netip.Prefix, masquerade bool) error
	// Hide removes an address of the host from the overlay.
	Hide(addr netip.Prefix) error
	// ReserveInUse reserves the addresses that containers have added by themselves. Call it before allocating.
	ReserveInUse(ctx context.Context)
	// Vacate frees an address if the container that has it no longer exists.
	Vacate(ctx context.Context, addr netip.Addr) error
	// Connect adds or replaces the peers to connect to. Forget removes peers from that list.
	Connect(replace bool, peers []string) error
	Forget(peers []string) error
	// TakeOver takes over the address ranges of a removed peer, given by name or nickname. The
	// error wraps [ErrUnknownPeer] if that peer owns no ranges.
	TakeOver(ctx context.Context, peer string) (addresses uint64, err error)
}

// ErrUnknownPeer means that a peer has no address space.
var ErrUnknownPeer = errors.New("`weaver status ipam` lists the peers that own addresses")

var errNoPeer = errors.New("parameter peer is missing")

// maxBody limits the length of a form.
const maxBody = 1 << 20

// methods are the handlers of a path by method.
type methods map[string]http.HandlerFunc

// ServeHTTP answers other methods like Weave Net, without a text.
func (m methods) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := m[r.Method]
	if h == nil {
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	// A parameter that cannot be parsed must not count as absent: DELETE /name without fqdn removes
	// all names.
	err := r.ParseForm()
	if err == nil {
		err = r.ParseMultipartForm(maxBody)
	}
	if err != nil && !errors.Is(err, http.ErrNotMultipart) {
		http.Error(w, "unable to parse form: "+err.Error(), http.StatusBadRequest)
		return
	}
	h(w, r)
}

// NewMux returns the handler for all paths.
func NewMux(c Config) *http.ServeMux {
	mux := http.NewServeMux()
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	s := server{c, make(chan struct{}, maxTemplates), make(chan struct{}, maxBackgroundClaims)}
	mux.Handle("/report", methods{"GET": s.report})
	mux.Handle("/status", methods{"GET": s.status})
	mux.Handle("/status/{part}", methods{"GET": s.statusPart})
	mux.Handle("/connect", methods{"POST": s.connect})
	mux.Handle("/forget", methods{"POST": s.forget})
	mux.Handle("/peer", methods{"DELETE": s.leave})
	mux.Handle("/peer/{peer}", methods{"DELETE": s.takeOver})
	mux.Handle("/expose/{ip}/{bits}", methods{"POST": s.expose, "DELETE": s.hide})
	if c.IPAM != nil {
		s.addAddresses(mux)
	}
	if c.IPv6 != nil {
		s.addHostAddresses6(mux)
	}
	if c.Names != nil {
		s.addNames(mux)
	}
	if c.ProxyAddresses != nil {
		mux.Handle("/proxyaddrs", methods{"GET": func(w http.ResponseWriter, _ *http.Request) {
			for _, addr := range c.ProxyAddresses() {
				_, _ = fmt.Fprintln(w, addr)
			}
		}})
	}
	return mux
}

type server struct {
	Config
	templates, claims chan struct{} // semaphores
}

// ignored records why a request, or a part of it, has no effect although the response must report
// success. Call it before writing the response.
func (s server) ignored(w http.ResponseWriter, r *http.Request, cause error) {
	s.Log.Warn("API request ignored", "method", r.Method, "path", fmt.Sprintf("%.200s", r.URL.Path), "err", setCause(w, cause))
}

// setCause passes the cause of a failure to clients that know [api.CauseHeader], and returns its text.
func setCause(w http.ResponseWriter, cause error) string {
	text := strings.Join(strings.FieldsFunc(fmt.Sprintf("%.1000s", cause), unicode.IsControl), " ")
	w.Header().Set(api.CauseHeader, text)
	return text
}

// flag returns a boolean parameter. As in Weave Net, every value other than "true" means false.
func (s server) flag(w http.ResponseWriter, r *http.Request, name string) bool {
	value := r.FormValue(name)
	if value != "" && value != "true" && value != "false" {
		s.ignored(w, r, fmt.Errorf("parameter %s=%q is treated as false (valid: true, false)", name, value))
	}
	return value == "true"
}

func (s server) connect(w http.ResponseWriter, r *http.Request) {
	replace := s.flag(w, r, "replace")
	if !replace && !r.Form.Has("peer") {
		s.ignored(w, r, errNoPeer)
	}
	answer(w, s.Host.Connect(replace, r.Form["peer"]))
}

func (s server) forget(w http.ResponseWriter, r *http.Request) {
	if !r.Form.Has("peer") {
		s.ignored(w, r, errNoPeer)
	}
	answer(w, s.Host.Forget(r.Form["peer"]))
}

// leave releases the address space even if containers are attached: the caller removes them.
func (s server) leave(w http.ResponseWriter, r *http.Request) {
	var err error
	if s.IPAM != nil {
		err = s.IPAM.Release(r.Context())
	}
	noContent(w, err)
}

func (s server) takeOver(w http.ResponseWriter, r *http.Request) {
	if s.IPAM == nil {
		s.ignored(w, r, errors.New("address allocation is disabled"))
		return
	}
	n, err := s.Host.TakeOver(r.Context(), r.PathValue("peer"))
	if err != nil && !errors.Is(err, ErrUnknownPeer) {
		answer(w, err)
		return
	}
	if err != nil {
		s.ignored(w, r, err)
	}
	_, _ = fmt.Fprintf(w, "%d IPs taken over from %s\n", n, r.PathValue("peer"))
}

func (s server) expose(w http.ResponseWriter, r *http.Request) {
	addr, err := s.hostCIDR(r)
	if err != nil {
		http.Error(w, "unable to parse ip addr: "+err.Error(), http.StatusBadRequest)
		return
	}
	skipNAT := false
	if text := r.FormValue("skipNAT"); text != "" {
		if skipNAT, err = strconv.ParseBool(text); err != nil {
			http.Error(w, "unable to parse skipNAT option: "+err.Error(), http.StatusBadRequest)
			return
		}
	}

	err = s.Host.Expose(addr, !skipNAT)
	if err == nil && wantsRouter(r) && s.Unrestrict != nil {
		err = s.Unrestrict()
	}
	if err != nil {
		http.Error(w, "unable to expose: "+err.Error(), http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// wantsRouter reports whether a request to expose the host also asks it to route for any machine. Weave Net always
// does, and its clients, which know only the TCP port, rely on that. The option "route" is an addition.
func wantsRouter(r *http.Request) bool {
	if text := r.FormValue("route"); text != "" {
		return text == "true"
	}
	_, overTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return overTCP
}

// hide is an addition: the weave command of Weave Net changes the bridge itself.
func (s server) hide(w http.ResponseWriter, r *http.Request) {
	addr, err := s.hostCIDR(r)
	if err == nil {
		err = s.Host.Hide(addr)
	}
	noContent(w, err)
}

// answer sends the text of an error, with a line for each joined one, or an empty answer.
func answer(w http.ResponseWriter, err error) {
	if err != nil {
		http.Error(w, plain(err), http.StatusBadRequest)
	}
}

func noContent(w http.ResponseWriter, err error) {
	if err != nil {
		answer(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// plain returns the text of an error without the prefixes by which our errors differ from those of Weave Net.
func plain(err error) string {
	if _, text, found := strings.Cut(err.Error(), ipam.ErrConflict.Error()+": "); found {
		return text
	}
	return strings.TrimPrefix(err.Error(), "ipam: ")
}

func write(w io.Writer, text string) { _, _ = io.WriteString(w, text) }
