package e2e

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/examples/weaver/internal/ui"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/lab/browser"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// openBrowserFor starts a browser that shows the page of a source, and returns its context.
func openBrowserFor(t *testing.T, source ui.Source, width, height int) context.Context {
	t.Helper()
	page := ui.New(source)
	return openBrowser(t, page, page.URL, width, height)
}

// openBrowser serves a page in a new network namespace, and starts a browser there.
func openBrowser(t *testing.T, page http.Handler, urlAt func(address string) string, width, height int) context.Context {
	t.Helper()
	labtest.RequireTool(t, toolbox.Browser, toolbox.Browser)
	desktop, err := labtest.New(t).Host("desktop")
	require.NoError(t, err)
	l, err := desktop.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{Handler: page}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	ctx, stop, err := browser.Open(t.Context(), desktop.Namespace, urlAt(l.Addr().String()), width, height, t.Logf)
	require.NoError(t, err)
	t.Cleanup(stop)
	return ctx
}

// evaluate returns the value of an expression of JavaScript.
func evaluate[T any](t *testing.T, ctx context.Context, expression string) T {
	t.Helper()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
	require.NoError(t, err)
	return v
}

// requireText waits until an element contains a text.
func requireText(t *testing.T, ctx context.Context, selector, text string) {
	t.Helper()
	var now string
	defer func() {
		if t.Failed() {
			t.Logf("%s: %s", selector, now)
		}
	}()
	waitFor(t, func() bool {
		now = evaluate[string](t, ctx, fmt.Sprintf("document.querySelector(%q)?.innerText ?? ''", selector))
		return strings.Contains(now, text)
	})
}

// TestPage opens the topology page of a cluster in a browser, searches and selects a host, and watches a host leave and return.
func TestPage(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)
	ctx, cluster := newCluster(t, "", "--mode", "bridge")
	for _, h := range cluster.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range cluster.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	const evil = "a\u202e" + `<img src=x onerror="document.title='owned'">`
	second := cluster.Hosts[1].Container.Path()
	_, err := cluster.Hosts[1].Client.Attach(ctx, api.AttachRequest{NetNS: second, Interface: "eth1", ID: evil})
	require.NoError(t, err)

	page := openBrowserFor(t, ui.Client{Client: cluster.Hosts[0].Client}, 1400, 900)
	requireText(t, page, "#summary", "2 hosts, 3 containers")
	requireText(t, page, "#list", "host2")
	requireText(t, page, "#events", "link to host2 uses sleeve2")
	require.NoError(t, chromedp.Do(page, chromedp.KeyEvent("/")))
	require.Equal(t, "search", evaluate[string](t, page, "document.activeElement.id"))
	// The protocol has the browser insert the slash, although the page prevents that.
	require.NoError(t, chromedp.Do(page, chromedp.SendKeys("#search", "\bc2")))
	requireText(t, page, "#list", "on host2")
	require.NoError(t, chromedp.Do(page, chromedp.Click("#list .container")))
	requireText(t, page, "#details", "sleeve2")
	requireText(t, page, "#details", cluster.Hosts[1].Address.Addr().String())
	requireText(t, page, "#details", strings.ReplaceAll(evil, "\u202e", `\u202e`))
	require.Equal(t, "Overweave", evaluate[string](t, page, "document.title"), "the name of a container is text")

	require.NoError(t, chromedp.Do(page, chromedp.KeyEvent("\x1b")))
	require.NoError(t, cluster.Hosts[1].Kill())
	requireText(t, page, "#summary", "1 host, 1 unreachable, 1 container")
	requireText(t, page, "#events", "Host host2 left the cluster")

	// A page that has never seen the host shows it too, because the host still owns addresses.
	require.NoError(t, chromedp.Do(page, chromedp.Reload()))
	requireText(t, page, "#list", "unreachable")
	require.NoError(t, chromedp.Do(page, chromedp.Click(`#list .host[data-key="0a:00:00:00:00:02"]`)))
	requireText(t, page, "#details", "unreachable since")
	requireText(t, page, "#details", "owns addresses")

	require.NoError(t, cluster.Hosts[1].Launch(ctx))
	requireText(t, page, "#summary", "2 hosts, 3 containers")
	requireText(t, page, "#events", "host2 joined the cluster")
}

// sourceWithPresence adds a list of presences to a source.
type sourceWithPresence struct {
	inventedCluster
	presence []snapshot.PeerPresence
}

func (s sourceWithPresence) Topology(ctx context.Context, f func(topology.Update) error) error {
	return s.inventedCluster.Topology(ctx, func(u topology.Update) error {
		u.Presence = s.presence
		return f(u)
	})
}

// A leaf stays connected for a minute after it has lost power. That is not a problem of its hub.
func TestPageWithLeafAway(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)

	const evil = `<img src=x onerror="document.title='owned'">`
	page := openBrowserFor(t, sourceWithPresence{
		inventedCluster{hosts: []topology.Host{
			{Peer: 1, Nickname: "hub", Links: []topology.Link{{Peer: 2, Reason: "no answer"}}},
			{Peer: 2, Nickname: "laptop", Silent: "does not respond"},
		}},
		[]snapshot.PeerPresence{{Peer: 2, Leaf: true, State: "away"}, {Peer: 3, Nickname: evil, Leaf: true, State: "away"}},
	}, 1400, 900)

	requireText(t, page, "#summary", "1 host, 2 away, 0 containers")
	requireText(t, page, "#list", evil)
	require.NotContains(t, evaluate[string](t, page, `document.querySelector("#summary").innerText`), "problems")
	require.Equal(t, "Overweave", evaluate[string](t, page, "document.title"))
}

var screenshots = flag.String("screenshots", "", "folder to write the screenshot of the documentation to")

// TestScreenshots makes the screenshot of the documentation: go test ./examples/weaver/internal/e2e -run TestScreenshots -args -screenshots=../../../../docs/images
func TestScreenshots(t *testing.T) {
	if *screenshots == "" {
		t.Skip("makes the picture in the documentation, only with the flag -screenshots")
	}
	ctx := t.Context()
	cluster, err := demo.NewCluster(demo.ClusterConfig{Hosts: 6, Password: "tell nobody", Daemon: weaverPath(t), Flags: []string{"--mode", "bridge"}})
	require.NoError(t, err)
	defer func() { require.NoError(t, cluster.Close()) }()
	for _, h := range cluster.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for i, h := range cluster.Hosts {
		require.NoError(t, h.Attach(ctx))
		for k, name := range []string{"web", "db", "cache"}[:1+i%3] {
			_, err := h.Client.Attach(ctx, api.AttachRequest{
				NetNS: h.Container.Path(), Interface: fmt.Sprintf("eth%d", k+1), ID: fmt.Sprintf("%s-%d", name, i+1), Names: []string{fmt.Sprintf("%s-%d", name, i+1)},
			})
			require.NoError(t, err)
		}
	}
	page := openBrowserFor(t, ui.Client{Client: cluster.Hosts[0].Client}, 1400, 860)
	requireText(t, page, "#summary", "6 hosts")
	go func() {
		for ctx.Err() == nil {
			_, _ = cluster.Hosts[2].Ping(ctx, cluster.Hosts[4].Address.Addr(), 100) // it ends with the cluster
		}
	}()
	require.NoError(t, chromedp.Do(page, chromedp.Click(`#list li:nth-child(3) button`)))
	requireText(t, page, "#details", "Traffic by address")
	screenshot(t, page, "topology.png")
}

// TestObserver serves the page on a host without a daemon, which joins the mesh to ask the others.
func TestObserver(t *testing.T) {
	t.Parallel()
	labtest.Require(t)
	ctx, cluster := newCluster(t, "tell nobody", "--mode", "bridge")
	daemon, elsewhere := cluster.Hosts[0], cluster.Hosts[1]
	require.NoError(t, daemon.Launch(ctx))
	wrong := elsewhere.Command(ctx, weaverPath(t), "ui", "--no-browser", daemon.Underlay.String())
	wrong.Env = append(os.Environ(), "WEAVE_PASSWORD=guess")
	text, err := wrong.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(text), "password")

	cmd := elsewhere.Command(ctx, weaverPath(t), "ui", "--no-browser", daemon.Underlay.String())
	cmd.Env = append(os.Environ(), "WEAVE_PASSWORD=tell nobody")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	page, err := url.Parse(strings.TrimSpace(line))
	require.NoError(t, err)

	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	client := http.Client{Jar: jar, Transport: &http.Transport{DialContext: elsewhere.DialContext}}
	answer := func(url, host string) (*http.Response, int) {
		t.Helper()
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		require.NoError(t, err)
		request.Host = host
		r, err := client.Do(request)
		require.NoError(t, err)
		t.Cleanup(func() { r.Body.Close() })
		return r, r.StatusCode
	}
	bare := "http://" + page.Host + "/"
	_, code := answer(bare+"updates", "")
	require.Equal(t, http.StatusUnauthorized, code)
	_, code = answer(bare+"?token=guess", "")
	require.Equal(t, http.StatusUnauthorized, code)
	_, code = answer(page.String(), "weaver.example")
	require.Equal(t, http.StatusForbidden, code, "the name of another site")
	_, code = answer(page.String(), "")
	require.Equal(t, http.StatusOK, code)
	updates, code := answer(bare+"updates", "")
	require.Equal(t, http.StatusOK, code)
	for lines := bufio.NewScanner(updates.Body); ; {
		require.True(t, lines.Scan(), "the daemon describes itself")
		if strings.Contains(lines.Text(), `"mode":"bridge"`) && strings.Contains(lines.Text(), `"nickname":"host1"`) {
			break
		}
	}
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	require.NoError(t, cmd.Wait())
}
