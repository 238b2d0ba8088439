// Package proxy implements a proxy for the Docker API. A container created through the proxy gets
// an overlay interface, an address and a DNS name before its first process runs. All other requests
// are passed through unchanged. Section 1 of docs/protocol/weavenet-docker.md describes the
// behaviour.
package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"regexp"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
)

// Config configures a [Proxy]. The zero values of the optional fields are the defaults of Weave Net.
type Config struct {
	// API is the client for the Docker engine. Required.
	API *client.Client
	// CurrentAPI, if not nil, returns the client to use instead of API for the proxy's own requests.
	// It lets the caller replace the client after an engine upgrade.
	CurrentAPI func() *client.Client
	// Await waits until a running container is attached. If that fails, it kills the container. Required.
	Await func(ctx context.Context, id string) error
	// AwaitExec is like Await for a container in which a client starts another process. It must not
	// kill the container. If it is nil, Await is used.
	AwaitExec func(ctx context.Context, id string) error
	// WaitDir is the directory of the host with the program of package wait. Required.
	WaitDir string

	// Domain is the DNS domain of containers.
	Domain string
	// Resolver returns the address of the DNS server for containers. It is nil if DNS is disabled.
	Resolver func() netip.Addr
	// OnlyIfAsked attaches only containers that request an address.
	OnlyIfAsked bool
	// HostnameLabel names the label that holds a container's host name. If it is empty, the
	// container name is used.
	HostnameLabel string
	// HostnameMatch, if not nil, matches the parts of that name to replace with
	// HostnameReplacement.
	HostnameMatch       *regexp.Regexp
	HostnameReplacement string
	// Find, if not nil, supplies the overlay address to insert into responses to inspect requests.
	Find Finder
	// Log receives log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// Proxy is an [http.Handler] for the requests of Docker's clients.
type Proxy struct {
	Config
	pass *httputil.ReverseProxy

	streams    context.Context // of connections that have become streams, for which the server does not wait
	endStreams context.CancelFunc
}

// EndStreams closes hijacked connections. Pass it to [http.Server.RegisterOnShutdown].
func (p *Proxy) EndStreams() { p.endStreams() }

// New returns a proxy.
func New(c Config) (*Proxy, error) {
	if c.API == nil || c.Await == nil || c.WaitDir == "" {
		return nil, errors.New("proxy: API, Await and WaitDir are required")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.AwaitExec == nil {
		c.AwaitExec = c.Await
	}
	if c.CurrentAPI == nil {
		c.CurrentAPI = func() *client.Client { return c.API }
	}
	dial := c.API.Dialer()
	p := &Proxy{Config: c}
	p.streams, p.endStreams = context.WithCancel(context.Background())
	p.pass = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", "docker" },
		Transport: &http.Transport{
			DialContext:        func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
			DisableCompression: true,
			IdleConnTimeout:    idleTime,
		},
		FlushInterval: -1, // events, logs and the progress of builds are streams
		ErrorHandler:  failPass,
	}
	return p, nil
}

// routes are the requests that the proxy changes, or whose answer it holds back. The version of the API precedes them.
var routes = regexp.MustCompile(`^(?:/v[0-9.]+)?/(?:containers/(create)|containers/([^/]+)/(start|restart|exec|json))$`)

func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	route := routes.FindStringSubmatch(r.URL.Path)
	switch {
	case route == nil && hijacks(r): // some clients offer another protocol with each request
		p.tunnel(w, r)
	case route == nil:
		p.pass.ServeHTTP(w, r)
	case route[1] == "create" && r.Method == http.MethodPost:
		p.create(w, r)
	case route[3] == "exec" && r.Method == http.MethodPost:
		p.exec(w, r, route[2])
	case route[3] == "json" && r.Method == http.MethodGet && p.Find != nil:
		p.passModified(w, r, p.inspect)
	case (route[3] == "start" || route[3] == "restart") && r.Method == http.MethodPost:
		p.start(w, r, route[2])
	default:
		p.pass.ServeHTTP(w, r)
	}
}

// fail sends an error as Docker does.
func fail(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]string{"message": text})
}

// start passes the request on, and holds the answer back until the container is attached.
func (p *Proxy) start(w http.ResponseWriter, r *http.Request, id string) {
	if acceptsStartBody(r) && !rewriteBody(w, r, func(body []byte) ([]byte, error) { return p.rewriteStart(r.Context(), id, body) }) {
		return
	}
	p.passModified(w, r, func(response *http.Response) error {
		if response.StatusCode/100 != 2 {
			return nil
		}
		if err := p.Await(r.Context(), id); err != nil {
			return attachError{err}
		}
		return nil
	})
}

// attachError means that Docker has started a container, but the daemon could not attach it.
type attachError struct{ error }

// passModified passes a request on, and calls modify before the client gets Docker's response.
func (p *Proxy) passModified(w http.ResponseWriter, r *http.Request, modify func(*http.Response) error) {
	pass := *p.pass
	pass.ModifyResponse = modify
	pass.ServeHTTP(w, r)
}

// failPass reports why a request was not passed on successfully. That also happens while the daemon stops.
func failPass(w http.ResponseWriter, _ *http.Request, err error) {
	if errors.As(err, new(attachError)) {
		fail(w, http.StatusInternalServerError, err.Error())
		return
	}
	fail(w, http.StatusBadGateway, "Docker does not answer: "+err.Error())
}

// exec waits until a running container is attached, so that the new process finds the network.
func (p *Proxy) exec(w http.ResponseWriter, r *http.Request, id string) {
	if err := p.AwaitExec(r.Context(), id); err != nil {
		p.Log.Warn("container not attached", "container", id, "err", err)
	}
	p.pass.ServeHTTP(w, r)
}

// Made reports whether a container was created through this proxy or through Weave Net's proxy.
func Made(c container.InspectResponse) bool {
	return c.Config != nil && len(c.Config.Entrypoint) > 0 && c.Config.Entrypoint[0] == wait.Path && WaitSource(c) != ""
}

// WaitSource returns the host directory that a container has mounted at [wait.Dir], or "" if there
// is no such mount. A volume does not count, because an image can declare a volume to attach itself.
func WaitSource(c container.InspectResponse) string {
	for _, m := range c.Mounts {
		if strings.TrimSuffix(m.Destination, "/") == wait.Dir && m.Type != mount.TypeVolume {
			return m.Source
		}
	}
	return ""
}
