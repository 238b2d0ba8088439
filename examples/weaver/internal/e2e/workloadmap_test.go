package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/cli"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/examples/weaver/internal/ui"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// startShop runs the application of `weaver demo --ui` until the test ends.
func startShop(t *testing.T) *demo.Cluster {
	manifest := filepath.Join(t.TempDir(), "shop.yaml")
	require.NoError(t, os.WriteFile(manifest, cli.ShopManifest(), 0o600))
	ctx, cluster := newCluster(t, "tell nobody", "--mode", "bridge", "--flow-records", "--network-policies", manifest)
	for _, h := range cluster.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	ctx, stop := context.WithCancel(ctx)
	done := make(chan error)
	go func() { done <- cli.RunShop(ctx, cluster) }()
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
	labtest.Heavy(t)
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
	requireText(t, page, "#events", "to shop/db-0:5432 was denied: policy shop/db")
	require.False(t, evaluate[bool](t, page, "!!"+mapItem("shop/web > shop/db")), "a denied connection is also drawn as allowed")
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
	requireTrue(t, page, `document.documentElement.scrollWidth <= 420`)
	require.Empty(t, evaluate[[]string](t, page, layoutFaults))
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
	hosts   []topology.Host
	edges   []flows.Edge
	records []flowlog.Record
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
	_ = json.NewEncoder(w).Encode(flows.Result{Edges: c.edges, Records: c.records})
}

// layoutFaults is an expression for the faults in the map as the browser has drawn it.
const layoutFaults = `(() => {
	const all = (selector) => [...document.querySelectorAll(selector)], faults = new Set();
	const key = (e) => e.closest("[data-key]")?.dataset.key ?? e.textContent;
	const overlap = (a, b) => Math.min(a.x + a.width, b.x + b.width) - Math.max(a.x, b.x) > 1 && Math.min(a.y + a.height, b.y + b.height) - Math.max(a.y, b.y) > 1;
	const place = (e) => ({ key: key(e), box: e.getBBox() }), boxes = all(".node rect").map(place), frames = all(".frame rect").map(place);
	for (const path of all(".edge [marker-end]")) {
		for (let at = 0, length = path.getTotalLength(); at < length; at += 10) {
			const { x, y } = path.getPointAtLength(at);
			for (const { key: name, box } of boxes) {
				if (x > box.x + 1 && x < box.x + box.width - 1 && y > box.y + 1 && y < box.y + box.height - 1) faults.add(key(path) + " crosses " + name);
			}
		}
	}
	for (const list of [all("#map text").map(place).filter((t) => t.box.width), [...boxes, ...all(".edge text, .frame text").map(place)], frames]) {
		list.forEach((a, i) => list.slice(0, i).forEach((b) => a.key !== b.key && overlap(a.box, b.box) && faults.add(a.key + " overlaps " + b.key)));
	}
	return [...faults];
})()`

// TestWorkloadMapLayout lays out 30 workloads in three namespaces, with 60 edges. Most calls go to a deeper
// tier of the caller's namespace, and the rest go anywhere, so that there are cycles and edges to the same box.
func TestWorkloadMapLayout(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	namespaces := []string{"shop", "billing", "monitoring"}
	names := strings.Fields("gateway web admin api search worker queue cache postgres object-store")
	end := func(i int) flowlog.Endpoint {
		return flowlog.Endpoint{Addr: netip.AddrFrom4([4]byte{10, 32, 0, byte(1 + i)}), Port: uint16(8000 + i), Identity: flowlog.Identity{
			Name: names[i%10] + "-0", Namespace: namespaces[i/10], Workload: "StatefulSet/" + names[i%10],
		}}
	}
	source, taken := inventedCluster{hosts: []topology.Host{{Peer: 1}}}, map[[2]int]bool{}
	connect := func(from, to int) {
		if taken[[2]int{from, to}] {
			return
		}
		e := flows.Edge{Protocol: 6, Source: end(from), Destination: end(to), Connections: 1, Replied: true}
		if taken[[2]int{from, to}] = true; len(taken)%12 == 0 {
			e.Denied, e.LastDenied = 1, time.Now()
		}
		source.edges = append(source.edges, e)
	}
	random := rand.New(rand.NewPCG(1, 1))
	for i := range 30 {
		if tier := i % 10; tier > 0 {
			connect(i-tier+random.IntN((tier+1)/2), i)
		}
	}
	connect(6, 6)
	for len(taken) < 50 {
		first := 10 * random.IntN(3)
		connect(first+1+random.IntN(5), first+6+random.IntN(4))
	}
	for len(taken) < 60 {
		connect(random.IntN(30), random.IntN(30))
	}
	page := openBrowserFor(t, source, 1920, 1200)
	shows := func(selector string, n int) string {
		return fmt.Sprintf("document.querySelectorAll(%q).length === %d", selector, n)
	}
	evaluate[string](t, page, `location.hash = "view=workloads&overview=on"`)
	requireTrue(t, page, shows(".node", 30)+" && "+shows(".edge:not(.crowded)", 60)+" && "+shows(".edge.denied", 5)+" && "+shows(".frame", 3))
	screenshot(t, page, "workloads-30.png")
	require.Empty(t, evaluate[[]string](t, page, layoutFaults))

	touching := 0
	for pair := range taken {
		if pair[0]/10 == 1 || pair[1]/10 == 1 {
			touching++
		}
	}
	require.NoError(t, chromedp.Do(page, chromedp.Click("#overview"), chromedp.Focus("#namespace"), chromedp.KeyEvent("b")))
	requireTrue(t, page, `location.hash === "#view=workloads&namespace=billing" && `+shows(".edge", touching))
	screenshot(t, page, "workloads-billing.png")
	require.Empty(t, evaluate[[]string](t, page, layoutFaults))
}

// A node shares its address with the pods in its network namespace. A verdict names only the rules that
// have caused it.
func TestWorkloadMapNamesNodesAndRules(t *testing.T) {
	t.Parallel()
	node := flowlog.Endpoint{Addr: netip.MustParseAddr("192.0.2.1"), Identity: flowlog.Identity{Host: "node1"}}
	exporter := flowlog.Endpoint{Addr: node.Addr, Port: 9100, Identity: flowlog.Identity{Name: "exporter-0", Namespace: "monitoring", Host: "node1"}}
	pod := flowlog.Endpoint{Addr: netip.MustParseAddr("10.32.0.1"), Port: 80, Identity: flowlog.Identity{Name: "web-0", Namespace: "shop"}}
	accept := flowlog.Rule{Policy: "Admin/platform", Number: 1, Name: "<b>dns", Action: "Accept"}
	verdicts := map[string]flowlog.Record{
		`allowed`:  {Replied: true},
		`no reply`: {Egress: accept},
		`allowed by Admin/platform rule 1 "<b>dns", shop/db rule 2`: {Replied: true, Egress: accept, Ingress: flowlog.Rule{Policy: "shop/db", Number: 2}},
		`denied by Baseline/default rule 3`:                         {Denied: true, Egress: accept, Ingress: flowlog.Rule{Policy: "Baseline/default", Number: 3, Action: "Deny"}},
		`denied by shop/db`:                                         {Denied: true, Egress: accept, Ingress: flowlog.Rule{Policy: "shop/db"}},
		`denied`:                                                    {Denied: true},
	}
	records := slices.Collect(maps.Values(verdicts))
	idle := topology.Host{Peer: 1}
	for i := range 20 {
		idle.Containers = append(idle.Containers, topology.Container{ID: fmt.Sprint(i), Names: []string{fmt.Sprintf("%c-idle/app", 'a'+i)}})
	}
	closed := pod
	closed.Port = 5432
	page := openBrowserFor(t, inventedCluster{hosts: []topology.Host{idle}, edges: []flows.Edge{
		{Protocol: 6, Source: node, Destination: closed, Connections: 1, LastAllowed: time.Now()}, // its denial was lost in a restart
		{Protocol: 6, Source: node, Destination: pod, Connections: 1, Replied: true},
		{Protocol: 6, Source: pod, Destination: exporter, Connections: 1, Replied: true},
	}, records: records}, 1280, 760)
	evaluate[string](t, page, `location.hash = "view=workloads"`)
	requireTrue(t, page, mapItem("host/node1 > shop/web")+" && "+mapItem("shop/web > monitoring/exporter"))
	requireTrue(t, page, mapItem("host/node1 ? shop/web")+`?.textContent.includes("tcp/5432no reply") && `+mapItem("t-idle/app"))
	require.NotContains(t, evaluate[string](t, page, mapItem("host/node1 > shop/web")+".textContent"), "ports")
	require.True(t, evaluate[bool](t, page, `[...document.querySelectorAll("#map .node")].filter((e) => !e.dataset.key.includes("idle"))
		.every((e) => e.getBoundingClientRect().bottom < 400)`), "idle namespaces come last")
	require.Empty(t, evaluate[[]string](t, page, layoutFaults))

	selectOnMap(t, page, "shop/web > monitoring/exporter")
	requireText(t, page, "#details", "Admin/platform")
	require.ElementsMatch(t, slices.Collect(maps.Keys(verdicts)), evaluate[[]string](t, page,
		`[...document.querySelectorAll("#details td")].map((e) => e.textContent).filter((text) => /^(allowed|denied|no reply)/.test(text))`))
}

// heldPage delays the page's stream of updates, as a slow link does.
type heldPage struct{ http.Handler }

func (p heldPage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasSuffix(r.URL.Path, "/updates") {
		<-r.Context().Done()
		return
	}
	p.Handler.ServeHTTP(w, r)
}

// TestPageWhileConnecting checks that the page reports no loss before it has had a connection.
func TestPageWhileConnecting(t *testing.T) {
	t.Parallel()
	handler := ui.New(inventedCluster{})
	page := openBrowser(t, heldPage{handler}, handler.URL, 1280, 760)
	requireTrue(t, page, `globalThis.overweave?.durations.length > 0`)
	require.Equal(t, "connecting", evaluate[string](t, page, `document.querySelector("#summary").textContent`))
}

func TestWorkloadMapShowsNetworks(t *testing.T) {
	t.Parallel()
	page := openBrowserFor(t, inventedCluster{hosts: []topology.Host{{Peer: 1, Containers: []topology.Container{
		{ID: "a", Names: []string{"db.shop.weave.local"}, Network: "shop"},
		{ID: "b", Names: []string{"db.blog.weave.local"}, Network: "blog"},
		{ID: "c", Names: []string{"db.weave.local"}},
	}}}}, 1280, 760)
	evaluate[string](t, page, `location.hash = "view=workloads&group=network"`)
	requireTrue(t, page, mapItem("shop/db")+" && "+mapItem("blog/db")+" && "+mapItem("default network/db"))
}

// TestLargeWorkloadMap shows 5,000 containers of 250 Compose services, one of which has a hostile name.
func TestLargeWorkloadMap(t *testing.T) {
	labtest.Heavy(t)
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
				Protocol: 6, Source: e, Destination: end(4999 - (i*7+3)%5000), Connections: 1, Replied: true, Sent: flowlog.Counters{Bytes: uint64(250 - i%250)},
			})
		}
	}
	former := end(0) // a container that had the address before svc0-0, and whose flow is the oldest
	former.Identity = flowlog.Identity{Name: "retired"}
	source.edges = append(source.edges, flows.Edge{Protocol: 6, Source: former, Destination: end(1), Connections: 1, Replied: true})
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
	requireTrue(t, page, mapItem("team0/svc0-0"))
	evaluate[string](t, page, `location.hash = "view=workloads"`)
	requireTrue(t, page, `document.querySelector("#search").value === ""`)

	require.NoError(t, chromedp.Do(page, chromedp.SendKeys("#search", "onerror")))
	shown := strings.ReplaceAll(hostile, "\u202e", `\u202e`)
	selectOnMap(t, page, "team9/"+shown)
	requireText(t, page, "#details h2", shown)
	requireText(t, page, "#details", "20 containers")
	// chromedp.Focus needs several round trips, between which the page may replace the link.
	evaluate[bool](t, page, `document.querySelector("#details .link").focus(), true`)
	require.NoError(t, chromedp.Do(page, chromedp.KeyEvent("\r")))
	requireText(t, page, "#details", "Flows")
	require.Regexp(t, `^weaver trace [0-9.]+ [0-9.]+ tcp/80$`, evaluate[string](t, page, `document.querySelector("#trace").textContent`))
	require.Equal(t, "Overweave", evaluate[string](t, page, "document.title"))
	require.Zero(t, evaluate[int](t, page, `document.images.length`))
	t.Log("slowest update in ms:", evaluate[float64](t, page, "Math.max(...overweave.durations)"))
}
