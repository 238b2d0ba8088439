package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// ErrNoDaemon is wrapped by errors of a [Client] if no daemon listens at its address.
var ErrNoDaemon = errors.New("no daemon listens")

// ErrNotAttached matches the error from [Client.Detach] if the attachment does not exist.
var ErrNotAttached = errors.New("not attached")

var errTooLarge = fmt.Errorf("response too large: the limit is %d MiB", maxResponse>>20)

// ParseAddress parses the address of a control socket: the absolute path of a Unix socket, host:port, or a URL such as
// unix:///run/weaver.sock or http://127.0.0.1:7000.
func ParseAddress(text string) (string, error) {
	address := text
	if scheme, rest, url := strings.Cut(text, "://"); url && slices.Contains([]string{"unix", "tcp", "http"}, strings.ToLower(scheme)) {
		address = rest
		if !strings.HasPrefix(rest, "/") {
			address = strings.TrimSuffix(rest, "/")
		}
	}
	if strings.HasPrefix(address, "/") {
		if len(address) > maxSocketPath {
			return "", fmt.Errorf("control socket path is too long: %d bytes (limit: %d)", len(address), maxSocketPath)
		}
		return address, nil
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		return "", fmt.Errorf("invalid control socket %q: want an absolute path or host:port", text)
	}
	return address, nil
}

// Host is the Host header that a [Client] sends. Where the daemon's own API and the Weave Net API
// share a path on a TCP control socket, this header selects the daemon's own API.
const Host = "weaver"

// maxSocketPath is the maximum length of the path of a Unix socket in Linux.
const maxSocketPath = 107

// WaitingHeader is a request header that asks for progress reports. If the request takes long, the
// daemon sends interim responses (102 Processing) with the reason in the same header.
const WaitingHeader = "Weaver-Waiting"

// CauseHeader is a response header of the Weave Net API. That API answers some failed requests with
// a success status or a generic message, so the daemon puts the actual cause into this header.
const CauseHeader = "Weaver-Cause"

// SocketHeader is a response header on the TCP port of the Weave Net API. It holds the path of the
// control socket, which alone serves the daemon's own API.
const SocketHeader = "Weaver-Socket"

const (
	// maxResponse limits a response, and each line of a streamed response. The largest responses are
	// the report of a cluster with thousands of hosts, and an archive of all hosts.
	maxResponse  = 256 << 20
	maxErrorText = 64 << 10
)

// Client sends requests to a daemon. It is safe for concurrent use and keeps no connection open.
type Client struct {
	// Waiting, if not nil, is called when a request takes more than a few seconds, and again
	// whenever the reason changes. It runs in another goroutine, but never after the request's
	// method has returned. Set it before the first request.
	Waiting func(reason string)
	// Strict makes a request fail if its response has a [CauseHeader], even if Weave Net would
	// report success. Set it before the first request.
	Strict bool
	// PreferWeaveNet makes [Client.WeaveNet] reach Weave Net's API on a Unix socket even for paths
	// that the daemon's own API also has, such as /status. Set it before the first request.
	PreferWeaveNet bool

	address string
	http    http.Client
}

// NewClient returns a client for the daemon with the given control socket: the path of a Unix socket, or host:port.
func NewClient(address string) *Client {
	network := "tcp"
	if strings.HasPrefix(address, "/") {
		network = "unix"
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return &Client{address: address, http: newHTTPClient(dial)}
}

func newHTTPClient(dial func(ctx context.Context, network, addr string) (net.Conn, error)) http.Client {
	return http.Client{
		Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true},
		// The server redirects paths that it has cleaned, which turns DELETE /peer/. into DELETE /peer.
		CheckRedirect: func(*http.Request, []*http.Request) error {
			return errors.New(`invalid argument: a name must not be empty, "." or ".."`)
		},
	}
}

// Attach creates an interface on the overlay in a network namespace. It waits until an address is allocated.
func (c *Client) Attach(ctx context.Context, r AttachRequest) (a Attachment, err error) {
	err = c.Call(ctx, http.MethodPost, "/attach", r, &a)
	return a, explainUnknownField(err)
}

// AttachOpen is like Attach, but passes the open namespace to the daemon, which may be unable to
// see its path. It requires a Unix socket.
func (c *Client) AttachOpen(ctx context.Context, r AttachRequest, ns *os.File) (a Attachment, err error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", c.address)
		if err != nil {
			return nil, err
		}
		return &sendingConn{UnixConn: conn.(*net.UnixConn), file: ns}, nil
	}
	sending := &Client{Waiting: c.Waiting, address: c.address, http: newHTTPClient(dial)}
	return sending.Attach(ctx, r)
}

// sendingConn sends a file with the first bytes.
type sendingConn struct {
	*net.UnixConn
	file *os.File // nil after that
}

func (c *sendingConn) Write(b []byte) (int, error) {
	if c.file == nil {
		return c.UnixConn.Write(b)
	}
	n, _, err := c.WriteMsgUnix(b, syscall.UnixRights(int(c.file.Fd())), nil)
	c.file = nil
	return n, err
}

// Detach removes an attachment. The error is [ErrNotAttached] if it does not exist.
func (c *Client) Detach(ctx context.Context, r DetachRequest) error {
	return c.Call(ctx, http.MethodPost, "/detach", r, nil)
}

// Report returns the state of the daemon.
func (c *Client) Report(ctx context.Context) (r Report, err error) {
	return r, c.Call(ctx, http.MethodGet, "/report", nil, &r)
}

// Ready returns nil if a container that starts now would get a working network, and the reason
// otherwise.
func (c *Client) Ready(ctx context.Context) error {
	_, err := c.Get(ctx, "/ready")
	return err
}

// StatusText returns the status as text. part is peers, connections, dns, ipam or targets, or empty for the summary.
func (c *Client) StatusText(ctx context.Context, part string) (string, error) {
	path := "/status"
	if part != "" {
		path += "/" + url.PathEscape(part)
	}
	body, err := c.Get(ctx, path)
	return string(body), err
}

// Leave transfers the host's address space to other peers permanently.
func (c *Client) Leave(ctx context.Context) error {
	return c.Call(ctx, http.MethodDelete, "/peer", nil, nil)
}

// TakeOver transfers the address space of a permanently removed peer to this host. peer is its name or nickname. It returns a
// message for the user.
func (c *Client) TakeOver(ctx context.Context, peer string) (string, error) {
	body, err := c.send(ctx, Host, http.MethodDelete, "/peer/"+url.PathEscape(peer), nil)
	return string(body), err
}

// Connect adds peers, each given as host or host:port, to the daemon's stored list of targets. If
// replace is true, they replace the list.
func (c *Client) Connect(ctx context.Context, replace bool, peers ...string) error {
	form := url.Values{"peer": peers, "replace": {strconv.FormatBool(replace)}}
	return c.Call(ctx, http.MethodPost, "/connect?"+form.Encode(), nil, nil)
}

// Forget removes peers from the list of peers to connect to. Existing connections stay open.
func (c *Client) Forget(ctx context.Context, peers ...string) error {
	return c.Call(ctx, http.MethodPost, "/forget?"+url.Values{"peer": peers}.Encode(), nil, nil)
}

// Call sends in as JSON and decodes the response into out. Either may be nil. It is meant for
// packages that add their own routes to the daemon.
func (c *Client) Call(ctx context.Context, method, path string, in, out any) error {
	var body []byte
	if in != nil {
		var err error
		if body, err = json.Marshal(in); err != nil {
			return err
		}
	}
	answer, err := c.send(ctx, Host, method, path, body)
	if err != nil || out == nil {
		return err
	}
	if err := json.Unmarshal(answer, out); err != nil {
		return fmt.Errorf("invalid response from the daemon to %s: %w", path, err)
	}
	return nil
}

// Get sends a GET request and returns the response body.
func (c *Client) Get(ctx context.Context, path string) ([]byte, error) {
	return c.send(ctx, Host, http.MethodGet, path, nil)
}

// Stream sends a GET request and calls f with each line of the response. It returns when the
// response ends, ctx is canceled or f returns an error.
func (c *Client) Stream(ctx context.Context, path string, f func(line []byte) error) error {
	resp, err := c.request(ctx, Host, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body := &io.LimitedReader{R: resp.Body}
	for r := bufio.NewReader(body); ; {
		body.N = maxResponse
		line, err := r.ReadBytes('\n')
		if body.N == 0 {
			return c.explain(errTooLarge)
		}
		if len(line) > 0 {
			if err := f(line); err != nil {
				return err
			}
		}
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return c.explain(err)
		}
	}
}

// WeaveNet sends a request to the Weave Net HTTP API and returns the response body.
func (c *Client) WeaveNet(ctx context.Context, method, path string) (string, error) {
	host := "localhost"
	if c.PreferWeaveNet && strings.HasPrefix(c.address, "/") {
		host = WeaveNetHost
	}
	body, err := c.send(ctx, host, method, path, nil)
	return string(body), err
}

// ControlSocket asks the TCP port of the Weave Net API for the path of the daemon's control socket.
// It returns "" if the server does not respond or names no socket, like Weave Net.
func (c *Client) ControlSocket(ctx context.Context) string {
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://localhost/", nil)
	if err != nil {
		return ""
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()

	if path := resp.Header.Get(SocketHeader); strings.HasPrefix(path, "/") {
		return path
	}
	return ""
}

func (c *Client) send(ctx context.Context, host, method, path string, body []byte) ([]byte, error) {
	resp, err := c.request(ctx, host, method, path, body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
	if len(answer) > maxResponse {
		err = errTooLarge
	}
	if err != nil {
		return nil, c.explain(err)
	}
	return answer, nil
}

// request sends a request. The caller must close the body of the answer. Other answers than successful ones are errors.
func (c *Client) request(ctx context.Context, host, method, path string, body []byte) (*http.Response, error) {
	if c.Waiting != nil {
		ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: c.interim})
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+host+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json")
	if c.Waiting != nil {
		req.Header.Set(WaitingHeader, "yes")
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.explain(err)
	}
	if cause := resp.Header.Get(CauseHeader); cause != "" && c.Strict {
		_ = resp.Body.Close()
		return nil, &Error{Status: http.StatusBadRequest, Text: cause, Code: CodeOther}
	}
	if resp.StatusCode/100 == 2 {
		return resp, nil
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorText))
	if err != nil {
		return nil, c.explain(err)
	}
	return nil, responseError(resp, string(text))
}

// interim passes the reason in an interim response to Waiting.
func (c *Client) interim(_ int, header textproto.MIMEHeader) error {
	if reason := header.Get(WaitingHeader); reason != "" {
		c.Waiting(reason)
	}
	return nil
}

// explain returns an error that tells the user what to do if the daemon cannot be reached. The
// result wraps the cause.
func (c *Client) explain(err error) error {
	var advice error
	switch {
	case errors.Is(err, os.ErrPermission):
		advice = fmt.Errorf("no permission to open the control socket %s, which belongs to the daemon's user, usually root", c.address)
	case errors.Is(err, os.ErrNotExist):
		advice = fmt.Errorf("%w at %s: there is no such socket; start `weaver launch`, or pass the daemon's --http-addr", ErrNoDaemon, c.address)
	case errors.Is(err, syscall.ECONNREFUSED) && strings.HasPrefix(c.address, "/"):
		advice = fmt.Errorf("%w at %s: the daemon that created the socket has stopped; start `weaver launch`", ErrNoDaemon, c.address)
	case errors.Is(err, syscall.ECONNREFUSED):
		advice = fmt.Errorf("%w at %s: start `weaver launch`", ErrNoDaemon, c.address)
	}
	if advice != nil {
		return dialError{advice: advice, cause: err}
	}

	if inner := errors.Unwrap(err); inner != nil {
		err = inner // without the placeholder URL
	}
	return fmt.Errorf("control socket %s: %w", c.address, err)
}

// A dialError shows advice instead of the system's error, and wraps both.
type dialError struct{ advice, cause error }

func (e dialError) Error() string   { return e.advice.Error() }
func (e dialError) Unwrap() []error { return []error{e.advice, e.cause} }

// WeaveNetHost is the Host header that selects Weave Net's API on the control socket, for the paths
// that both APIs have.
const WeaveNetHost = "weavenet"
