package plugin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/fdkeeper"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Docker repeats each call to a plugin that does not answer for 15 seconds. To stop one container it makes three calls, so it
// would wait 47 seconds for each container while no daemon runs. Therefore another process has the socket, the relay. It passes
// the calls to the daemon, and stays when that ends.

// Relay listens on the socket of the plugin, and passes Docker's calls to a daemon.
type Relay struct {
	// Socket is the path at which Docker looks for the plugin.
	Socket string `json:"socket"`
	// Control is the address of the daemon's control socket, which serves [Handler] below [Path].
	Control string `json:"control"`
	// Version is the version of this program. A daemon replaces relays of other versions.
	Version string `json:"version"`
}

const (
	// Path is the path of the plugin on the control socket.
	Path = "/docker/plugin/"
	// relayPath is the path of the relay's own resource on the plugin's socket: GET describes it, DELETE ends it.
	relayPath = "/relay"

	restartTime = 10 * time.Second // for which a call waits for the daemon, in case it is being restarted
	retryTime   = 100 * time.Millisecond
)

// unattended are the calls that succeed while no daemon runs. A daemon that starts releases what is left of removed containers
// and networks.
var unattended = []string{"NetworkDriver.DeleteNetwork", deleteEndpoint, "NetworkDriver.EndpointOperInfo", "IpamDriver.ReleaseAddress"}

const deleteEndpoint = "NetworkDriver.DeleteEndpoint"

// removePort removes the interface of an endpoint, which Docker has moved back to the host. By that a daemon that starts later
// knows that the endpoint is gone.
func removePort(body []byte) {
	var r endpointRequest
	if json.Unmarshal(body, &r) == nil && checkID(r.EndpointID) == nil {
		_ = device.RemovePair(HostPort(r.EndpointID)) // otherwise the daemon keeps the address for the endpoint
	}
}

// Run serves the socket until ctx is canceled or a client stops the relay. It replaces an existing
// socket.
func (r Relay) Run(ctx context.Context) error {
	l, socket, err := r.listen()
	if err != nil {
		return fmt.Errorf("open the Docker plugin socket: %w", err)
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+relayPath, func(w http.ResponseWriter, _ *http.Request) { write(w, http.StatusOK, r) })
	mux.HandleFunc("DELETE "+relayPath, func(http.ResponseWriter, *http.Request) { end() })
	mux.HandleFunc("POST /{method}", r.pass)
	server := &http.Server{Handler: mux}
	httpapi.LimitControl(server, l)
	server.Handler = fdkeeper.Handler(ctx, server.Handler) // for the sockets of the containers' DNS relays
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-ctx.Done()
		if now, err := os.Stat(r.Socket); err == nil && os.SameFile(now, socket) { // Weave Net may have replaced it
			_ = os.Remove(r.Socket)
		}
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), restartTime)
		defer cancel()
		_ = server.Shutdown(late)
	}()
	err = server.Serve(l)
	end()
	<-stopped
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// listen returns a listener and its socket file. Closing the listener does not remove the file.
func (r Relay) listen() (net.Listener, fs.FileInfo, error) {
	if err := os.MkdirAll(filepath.Dir(r.Socket), 0o755); err != nil {
		return nil, nil, err
	}
	if err := os.Remove(r.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	l, err := listeners.ListenPrivate(r.Socket)
	if err != nil {
		return nil, nil, err
	}
	socket, err := os.Stat(r.Socket)
	if err != nil {
		return nil, nil, errors.Join(err, l.Close())
	}
	l.SetUnlinkOnClose(false)
	return l, socket, nil
}

// pass answers a call of Docker.
func (r Relay) pass(w http.ResponseWriter, req *http.Request) {
	method := req.PathValue("method")
	if out, known := constant[method]; known {
		write(w, http.StatusOK, out)
		return
	}
	if _, pattern := new(driver).routes().Handler(req); pattern == "" {
		http.NotFound(w, req) // tells Docker that an optional method is not implemented
		return
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, req.Body, maxBody))
	if err != nil {
		write(w, http.StatusBadRequest, failure{err.Error()})
		return
	}
	answer, err := r.ask(req.Context(), method, body)
	switch {
	case err != nil && slices.Contains(unattended, method):
		if method == deleteEndpoint {
			removePort(body)
		}
		write(w, http.StatusOK, empty)
		return
	case err != nil:
		const absent = "weaver does not serve Docker networks on this host; start the daemon, and make sure that it has --plugin"
		write(w, http.StatusServiceUnavailable, failure{fmt.Sprintf("%s: %v", absent, err)})
		return
	}
	defer answer.Body.Close()
	w.Header().Set("Content-Type", answer.Header.Get("Content-Type"))
	w.WriteHeader(answer.StatusCode)
	if _, err := io.Copy(w, answer.Body); err != nil {
		panic(http.ErrAbortHandler) // otherwise the server would end a truncated body like a complete body
	}
}

var errStopping = errors.New("it is stopping")

// ask passes a call to the daemon. Without a daemon it tries again for some time, unless the call succeeds anyway.
func (r Relay) ask(ctx context.Context, method string, body []byte) (*http.Response, error) {
	late := time.Now().Add(restartTime)
	for {
		answer, err := send(ctx, r.Control, http.MethodPost, Path+method, body)
		if err == nil && answer.StatusCode == http.StatusNotFound {
			_ = answer.Body.Close()
			return nil, errors.New("it runs without --plugin")
		}
		if err == nil && answer.StatusCode == http.StatusServiceUnavailable {
			_ = answer.Body.Close()
			answer, err = nil, errStopping
		}
		refused, ok := errors.AsType[*net.OpError](err)
		absent := ok && refused.Op == "dial" || errors.Is(err, errStopping)
		if !absent || slices.Contains(unattended, method) || time.Now().After(late) {
			return answer, err
		}
		if err := backoff.Sleep(ctx, retryTime); err != nil {
			return nil, err
		}
	}
}

// send sends a request to a socket, given its path or host:port. It keeps no connection open.
func send(ctx context.Context, address, method, path string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://weaver"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	network := "tcp"
	if strings.HasPrefix(address, "/") {
		network = "unix"
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return (&http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}).Do(req)
}

// Start calls start to launch the relay as a separate process, unless the relay is already running,
// and waits until it responds.
func (r Relay) Start(ctx context.Context, start func() error) error {
	running, err := r.find(ctx)
	if err == nil && running == r {
		return nil
	}
	if err == nil {
		if err := running.end(ctx); err != nil {
			return err
		}
	}
	if err := start(); err != nil {
		return fmt.Errorf("start the Docker plugin relay: %w", err)
	}
	return r.await(ctx, true)
}

// End stops the daemon's relay if it is running. Docker can no longer find the plugin afterwards.
func (r Relay) End(ctx context.Context) error {
	running, err := r.find(ctx)
	if err != nil || running.Control != r.Control {
		return nil
	}
	return running.end(ctx)
}

func (r Relay) end(ctx context.Context) error {
	answer, err := send(ctx, r.Socket, http.MethodDelete, relayPath, nil)
	if err != nil {
		return nil // none answers
	}
	_ = answer.Body.Close()
	return r.await(ctx, false)
}

// await waits until a relay answers, or until none does.
func (r Relay) await(ctx context.Context, answers bool) error {
	ctx, cancel := context.WithTimeout(ctx, restartTime)
	defer cancel()
	for {
		_, err := r.find(ctx)
		if (err == nil) == answers {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("wait for the Docker plugin relay at %s: %w", r.Socket, cmp.Or(err, ctx.Err()))
		}
		time.Sleep(retryTime / 10)
	}
}

// find returns the relay at the socket.
func (r Relay) find(ctx context.Context) (found Relay, err error) {
	answer, err := send(ctx, r.Socket, http.MethodGet, relayPath, nil)
	if err != nil {
		return found, err
	}
	defer answer.Body.Close()
	return found, json.NewDecoder(io.LimitReader(answer.Body, maxBody)).Decode(&found)
}
