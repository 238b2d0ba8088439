package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/demo"
	"github.com/overweave/overweave/examples/weaver/events"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/internal/shop"
	"github.com/overweave/overweave/examples/weaver/topology"
	"github.com/overweave/overweave/examples/weaver/ui"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// startShop runs the application of `weaver demo --ui` until the test ends.
func startShop(t *testing.T) *demo.Cluster {
	manifest := filepath.Join(t.TempDir(), "shop.yaml")
	require.NoError(t, os.WriteFile(manifest, shop.Manifest(), 0o600))
	ctx, cluster := newCluster(t, "tell nobody", "--mode", "bridge", "--flow-records", "--network-policies", manifest)
	for _, h := range cluster.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	ctx, stop := context.WithCancel(ctx)
	done := make(chan error)
	go func() { done <- shop.Run(ctx, cluster) }()
	t.Cleanup(func() {
		stop()
		require.NoError(t, <-done)
	})
	return cluster
}

// requireTrue waits until a JavaScript expression is true.
func requireTrue(t *testing.T, page context.Context, expression string) {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Logf("waiting for %s; the map has %q", expression, evaluate[string](t, page, `document.querySelector("#workloads").textContent`))
		}
	}()
	waitFor(t, func() bool { return evaluate[bool](t, page, "!!("+expression+")") })
}

// mapItem returns an expression for the node or edge with a key.
func mapItem(key string) string {
	return fmt.Sprintf(`[...document.querySelectorAll("#map [data-key]")].find((e) => e.dataset.key === %q)`, key)
}

// selectOnMap waits for a node or edge, and selects it with the keyboard.
func selectOnMap(t *testing.T, page context.Context, key string) {
	t.Helper()
	requireTrue(t, page, mapItem(key))
	evaluate[bool](t, page, mapItem(key)+".focus(), true")
	require.NoError(t, chromedp.Do(page, chromedp.KeyEvent("\r")))
}

// TestWorkloadMap follows the demo application's traffic on the map.
func TestWorkloadMap(t *testing.T) {
	t.Parallel()
	labtest.Require(t)
	cluster := startShop(t)
	page := openBrowserFor(t, ui.Client{Client: cluster.Hosts[0].Client}, 1280, 760)
	require.NoError(t, chromedp.Do(page, chromedp.Click("#views label:last-child")))

	selectOnMap(t, page, "shop/api > shop/db")
	requireText(t, page, "#details", "api-1 → db-0")
	requireText(t, page, "#details", "allowed by shop/db rule 1")

	selectOnMap(t, page, "shop/web x shop/db")
	requireText(t, page, "#details", "denied by shop/db")
	require.Equal(t, "rgb(200, 32, 43)", evaluate[string](t, page, "getComputedStyle("+mapItem("shop/web x shop/db")+`.querySelector("[marker-end]")).stroke`))
	requireText(t, page, "#events", "to 10.2.1.7:5432 was denied: policy shop/db")
	command := strings.Fields(evaluate[string](t, page, `document.querySelector("#trace").textContent`))
	require.Equal(t, []string{"weaver", "trace"}, command[:2])
	h := cluster.Hosts[0]
	out, err := h.Command(t.Context(), weaverPath(t), append(command[1:], "--http-addr", h.Socket())...).CombinedOutput()
	require.Error(t, err, "%s", out)
	require.Contains(t, string(out), "shop/db")

	require.NoError(t, chromedp.Do(page, chromedp.Reload()))
	requireText(t, page, "#details", "web → db, denied") // the URL holds the view and the selection
	width := func(key string) string {
		return "Number(" + mapItem(key) + `?.querySelector("[marker-end]").getAttribute("stroke-width"))`
	}
	requireTrue(t, page, width("shop/gateway > shop/web")+" > "+width("shop/api > shop/cache"))
	if *screenshots != "" {
		time.Sleep(30 * time.Second) // for steady rates
		screenshot(t, page, "workloads.png")
		require.NoError(t, chromedp.Do(page, chromedp.Click("#theme")))
		screenshot(t, page, "workloads-dark.png")
	}

	require.NoError(t, chromedp.Do(page, chromedp.Click("#groups [value=container]"), chromedp.SendKeys("#search", "WEB-")))
	requireTrue(t, page, `document.querySelectorAll(".node.match").length === 3 && document.querySelectorAll(".node.dim").length >= 5`)
	require.NoError(t, chromedp.Do(page, chromedp.EmulateViewport(420, 800)))
	requireTrue(t, page, `document.documentElement.scrollWidth <= 420 && [...document.querySelectorAll(".node")].every((n) => n.getBoundingClientRect().right <= 420)`)
	requireTrue(t, page, `[...document.querySelectorAll("#map text")].map((e) => e.getBoundingClientRect()).filter((r) => r.width).every((a, i, all) =>
		all.slice(0, i).every((b) => Math.min(a.right, b.right) <= Math.max(a.left, b.left) || Math.abs(a.top - b.top) > 8))`) // no text covers other text
	screenshot(t, page, "workloads-narrow.png")
}

// screenshot saves a picture of the page if the flag -screenshots is set.
func screenshot(t *testing.T, page context.Context, name string) {
	if *screenshots != "" {
		image, err := chromedp.Run(page, chromedp.CaptureScreenshot())
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*screenshots, name), image, 0o644))
	}
}

// inventedCluster is a source for more containers than one machine can run.
type inventedCluster struct {
	hosts []topology.Host
	edges []flows.Edge
}

func (c inventedCluster) Topology(ctx context.Context, f func(topology.Update) error) error {
	var u topology.Update
	data, _ := json.Marshal(map[string]any{"hosts": c.hosts}) // plain data
	if err := json.Unmarshal(data, &u); err != nil {
		return err
	}
	if err := f(u); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func (inventedCluster) Events(ctx context.Context, f func([]events.Event) error) error {
	now := time.Now()
	if err := f([]events.Event{
		{ID: 1, Time: now, Kind: events.KindHost, Peer: "b", Text: "b joined the cluster"},
		{ID: 2, Time: now, Kind: events.KindLink, Peer: "b", Bad: true, Text: "link to b is down"},
		{ID: 3, Time: now, Kind: events.KindLink, Peer: "b", Text: "link to b uses sleeve2, encrypted"},
		{ID: 4, Time: now, Kind: events.KindName, Text: "a.weave.local resolves to 10.32.0.1"},
	}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func (c inventedCluster) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(flows.Result{Edges: c.edges})
}

// TestLargeWorkloadMap shows 5,000 containers of 250 Compose services, one of which has a hostile name.
func TestLargeWorkloadMap(t *testing.T) {
	t.Parallel()
	const hostile = "z\u202e" + `"><img src=x onerror="document.title='owned'">$(reboot)`
	end := func(i int) flowlog.Endpoint {
		service := fmt.Sprintf("svc%d", i%250)
		if i%250 == 249 {
			service = hostile
		}
		return flowlog.Endpoint{Addr: netip.AddrFrom4([4]byte{10, 32, byte(i >> 8), byte(i)}), Port: 80, Identity: flowlog.Identity{
			Name: fmt.Sprintf("%s-%d", service, i/250), Compose: fmt.Sprintf("team%d/%s", i%10, service),
		}}
	}
	var source inventedCluster
	for i := range 5000 {
		if i%50 == 0 {
			source.hosts = append(source.hosts, topology.Host{Peer: peer.Name(1 + i)})
		}
		h, e := &source.hosts[i/50], end(i)
		h.Containers = append(h.Containers, topology.Container{ID: e.Name, Addresses: []netip.Prefix{netip.PrefixFrom(e.Addr, 12)}})
		if i < flows.MaxLimit {
			source.edges = append(source.edges, flows.Edge{
				Protocol: 6, Source: e, Destination: end(4999 - (i*7+3)%5000), Connections: 1, Sent: flowlog.Counters{Bytes: uint64(250 - i%250)},
			})
		}
	}
	former := end(0) // a container that had the address before svc0-0, and whose flow is the oldest
	former.Identity = flowlog.Identity{Name: "retired"}
	source.edges = append(source.edges, flows.Edge{Protocol: 6, Source: former, Destination: end(1), Connections: 1})
	page := openBrowserFor(t, source, 1280, 760)
	requireText(t, page, "#summary", "5000 containers")
	requireText(t, page, "#events", "The link to b uses sleeve2, encrypted.")
	require.Equal(t, 2, evaluate[int](t, page, `document.querySelectorAll("#events li").length`), "routine events are hidden")
	require.NoError(t, chromedp.Do(page, chromedp.Click("#routine")))
	requireText(t, page, "#events", "The name a.weave.local resolves to 10.32.0.1.")

	evaluate[string](t, page, `location.hash = "view=workloads&group=namespace"`)
	requireTrue(t, page, mapItem("team3")+` && document.querySelectorAll(".node").length <= 11`)
	screenshot(t, page, "workloads-namespaces.png")
	evaluate[string](t, page, `location.hash = "view=workloads&group=nonsense"`)
	requireTrue(t, page, mapItem("*")+` && document.querySelectorAll(".node").length === 48`)
	screenshot(t, page, "workloads-large.png")

	evaluate[string](t, page, `location.hash = "view=workloads&search=retired"`)
	requireTrue(t, page, mapItem("retired > team1/svc1"))
	evaluate[string](t, page, `location.hash = "view=workloads&group=container&search=svc0-0"`)
	requireTrue(t, page, mapItem("svc0-0"))
	evaluate[string](t, page, `location.hash = "view=workloads"`)
	requireTrue(t, page, `document.querySelector("#search").value === ""`)

	require.NoError(t, chromedp.Do(page, chromedp.SendKeys("#search", "onerror")))
	shown := strings.ReplaceAll(hostile, "\u202e", `\u202e`)
	selectOnMap(t, page, "team9/"+shown)
	requireText(t, page, "#details h2", shown)
	requireText(t, page, "#details", "20 containers")
	require.NoError(t, chromedp.Do(page, chromedp.Focus("#details .link"), chromedp.KeyEvent("\r")))
	requireText(t, page, "#details", "Flows")
	require.Regexp(t, `^weaver trace [0-9.]+ [0-9.]+ tcp/80$`, evaluate[string](t, page, `document.querySelector("#trace").textContent`))
	require.Equal(t, "Overweave", evaluate[string](t, page, "document.title"))
	require.Zero(t, evaluate[int](t, page, `document.images.length`))
	t.Log("slowest update in ms:", evaluate[float64](t, page, "Math.max(...overweave.durations)"))
}
