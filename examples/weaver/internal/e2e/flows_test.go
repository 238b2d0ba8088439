package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const flowState = `
{kind: NetworkPolicy, metadata: {name: db, namespace: shop}, spec: {podSelector: {matchLabels: {app: db}}, ingress: [
  {ports: [{port: 22}]}, {from: [{podSelector: {matchLabels: {app: web}}}]}]}}
---
{kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, status: {podIPs: [{ip: 10.2.1.1}, {ip: "fd00:2::1"}]}}
---
{kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, status: {podIPs: [{ip: 10.2.1.2}, {ip: "fd00:2::2"}]}}
`

// flowLab has the pod shop/web and the container cache on host1, and the pod shop/db on host2.
type flowLab struct {
	t          *testing.T
	ctx        context.Context
	hosts      []*demo.Host
	containers map[string]*lab.Namespace
	addrs      map[string][]netip.Addr
	finish     []func() // each stops a daemon and waits for its last IPFIX message

	mu    sync.Mutex
	ipfix []byte
}

func newFlowLab(t *testing.T, mode, overlay string) *flowLab {
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(flowState), 0o600))
	ctx, c := newCluster(t, "", "--mode", mode, "--ipv6", "--network-policies", state, "--ipfix-collector", "127.0.0.1")
	l := &flowLab{t: t, ctx: ctx, hosts: c.Hosts, containers: map[string]*lab.Namespace{}, addrs: map[string][]netip.Addr{}}
	for _, h := range c.Hosts {
		l.collect(h)
		require.NoError(t, h.Launch(ctx))
	}
	for i, name := range []string{"web", "db", "cache"} {
		h := c.Hosts[i%2]
		ns, err := h.AddContainer(name)
		require.NoError(t, err)
		r := api.AttachRequest{NetNS: ns.Path(), ID: name}
		for _, format := range flowAddresses {
			prefix := netip.MustParsePrefix(fmt.Sprintf(format, i+1))
			r.Addresses, l.addrs[name] = append(r.Addresses, prefix), append(l.addrs[name], prefix.Addr())
		}
		if name != "cache" {
			r.Pod = &api.Pod{Namespace: "shop", Name: name}
		}
		_, err = h.Client.Attach(ctx, r)
		require.NoError(t, err)
		l.containers[name] = ns
	}
	for _, h := range c.Hosts {
		waitFor(t, func() bool {
			r, err := h.Client.Report(ctx)
			require.NoError(t, err)
			if conns := r.Router.Connections; len(conns) != 1 || conns[0].State != "established" || conns[0].Link.Overlay != overlay {
				return false
			}
			_, warnings, _ := l.run(h, "flows") // until the hosts know of each other's records
			return r.Flows.Recorder.Recording && !strings.Contains(warnings, "warning")
		})
	}
	return l
}

var flowAddresses = []string{"10.2.1.%d/24", "fd00:2::%d/64"}

// collect receives the IPFIX messages of a host.
func (l *flowLab) collect(h *demo.Host) {
	var socket net.PacketConn
	require.NoError(l.t, h.Do(func() (err error) {
		socket, err = net.ListenPacket("udp4", "127.0.0.1:4739")
		return err
	}))
	l.t.Cleanup(func() { _ = socket.Close() })
	done := make(chan struct{})
	go func() {
		defer close(done)
		for b := make([]byte, 2000); ; {
			n, _, err := socket.ReadFrom(b)
			if err != nil || n == 0 {
				return
			}
			l.mu.Lock()
			l.ipfix = append(l.ipfix, b[:n]...)
			l.mu.Unlock()
		}
	}()
	l.finish = append(l.finish, func() {
		require.NoError(l.t, h.Stop()) // which exports the open connections
		_, err := socket.WriteTo(nil, socket.LocalAddr())
		require.NoError(l.t, err)
		<-done
	})
}

func (l *flowLab) command(h *demo.Host, args ...string) *lab.Cmd {
	return h.Command(l.ctx, weaverPath(l.t), append(args, "--http-addr", h.Socket())...)
}

func (l *flowLab) run(h *demo.Host, args ...string) (stdout, stderr string, err error) {
	var out, errs strings.Builder
	cmd := l.command(h, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	err = cmd.Run()
	return out.String(), errs.String(), err
}

func (l *flowLab) output(h *demo.Host, args ...string) string {
	out, errs, err := l.run(h, args...)
	require.NoError(l.t, err, errs)
	return out
}

// records returns the output of `weaver flows --json`.
func (l *flowLab) records(h *demo.Host, args ...string) (list []flowlog.Record) {
	for line := range strings.Lines(l.output(h, append([]string{"flows", "--json"}, args...)...)) {
		var r flowlog.Record
		require.NoError(l.t, json.Unmarshal([]byte(line), &r))
		list = append(list, r)
	}
	return list
}

// upload sends bytes over a TCP connection, and closes it.
func (l *flowLab) upload(from, to string, at netip.AddrPort, bytes int) {
	listener, err := l.containers[to].Listen("tcp", at.String())
	require.NoError(l.t, err)
	defer listener.Close()
	conn, err := l.containers[from].DialContext(l.ctx, "tcp", at.String())
	require.NoError(l.t, err)
	go func() {
		_, _ = conn.Write(make([]byte, bytes))
		_ = conn.Close()
	}()
	accepted, err := listener.Accept()
	require.NoError(l.t, err)
	n, err := io.Copy(io.Discard, accepted)
	require.NoError(l.t, errors.Join(err, accepted.Close()))
	require.EqualValues(l.t, bytes, n)
}

// send sends one datagram with 500 bytes.
func (l *flowLab) send(from string, at netip.AddrPort) {
	conn, err := l.containers[from].DialContext(l.ctx, "udp", at.String())
	require.NoError(l.t, err)
	_, err = conn.Write(make([]byte, 500))
	require.NoError(l.t, errors.Join(err, conn.Close()))
}

func TestFlows(t *testing.T) {
	if labtest.RequireKernel(t, lab.NFLog, lab.BridgeNetfilter) {
		testFlows(t, "bridge", "sleeve2")
	}
}

func TestVXLANFlows(t *testing.T) {
	if labtest.RequireKernel(t, lab.NFLog, lab.BridgeNetfilter) {
		testFlows(t, "bridged_vxlan", "fastdp2")
	}
}

func TestKernelFlows(t *testing.T) {
	if labtest.RequireKernel(t, lab.OpenVSwitch, lab.NFLog, lab.BridgeNetfilter) {
		testFlows(t, "bridged_fastdp", "fastdp2")
	}
}

// testFlows makes known connections, and finds each of them once in `weaver flows` on both hosts and in
// tshark's decoding of both hosts' IPFIX messages.
func testFlows(t *testing.T, mode, overlay string) {
	l := newFlowLab(t, mode, overlay)
	follow := l.command(l.hosts[0], "flows", "--follow", "--denied")
	followed, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer followed.Close()
	follow.Stdout = pipe
	require.NoError(t, errors.Join(follow.Start(), pipe.Close()))

	const upload = 100_000
	identities := map[string]flowlog.Identity{
		"web": {Name: "web", Namespace: "shop", Host: "host1"}, "db": {Name: "db", Namespace: "shop", Host: "host2"}, "cache": {Name: "cache", Host: "host1"},
	}
	type connection struct {
		from, to string
		protocol uint8
		ingress  flowlog.Rule
	}
	want := map[netip.AddrPort]connection{}
	allowed, denied := flowlog.Rule{Policy: "shop/db", Number: 2}, flowlog.Rule{Policy: "shop/db"}
	for family := range flowAddresses {
		for i, c := range []connection{{"web", "db", 6, allowed}, {"web", "cache", 6, flowlog.Rule{}}, {"web", "db", 17, allowed}, {"cache", "db", 17, denied}} {
			at := netip.AddrPortFrom(l.addrs[c.to][family], uint16(8000+i))
			if want[at] = c; c.protocol == 6 {
				l.upload(c.from, c.to, at, upload)
			} else {
				l.send(c.from, at)
			}
		}
	}

	// Only host1 sees these connections. When it has found both, a whole scan has followed the traffic above.
	for _, port := range []uint16{7000, 7001} {
		l.upload("cache", "web", netip.AddrPortFrom(l.addrs["web"][0], port), 1)
		waitFor(t, func() bool { return len(l.records(l.hosts[0], "--port", fmt.Sprint(port))) > 0 })
	}

	sent := map[netip.AddrPort]uint64{}
	for _, h := range l.hosts {
		var records []flowlog.Record
		waitFor(t, func() bool {
			records = slices.DeleteFunc(l.records(h), func(r flowlog.Record) bool { return r.Destination.Port < 8000 })
			return len(records) >= len(want) && !slices.ContainsFunc(records, func(r flowlog.Record) bool {
				c := want[netip.AddrPortFrom(r.Destination.Addr, r.Destination.Port)]
				return r.Protocol == 6 && r.Open || r.Denied != (c.ingress == denied) || r.Source.Host == "" || r.Destination.Host == ""
			})
		})
		require.Len(t, records, len(want))
		for _, r := range records {
			at, headers := netip.AddrPortFrom(r.Destination.Addr, r.Destination.Port), uint64(20)
			if at.Addr().Is6() {
				headers = 40
			}
			c := want[at]
			require.Equal(t, []any{identities[c.from], identities[c.to], c.protocol, c.ingress}, []any{r.Source.Identity, r.Destination.Identity, r.Protocol, r.Ingress})
			if sent[at] = r.Sent.Bytes; r.Protocol == 17 {
				require.Equal(t, flowlog.Counters{Packets: 1, Bytes: headers + 8 + 500}, r.Sent)
			} else { // retransmissions may add to the count
				require.GreaterOrEqual(t, r.Sent.Bytes, upload+r.Sent.Packets*(headers+20))
				require.Less(t, r.Received.Bytes, r.Received.Packets*(headers+100))
			}
		}
	}

	families := len(flowAddresses)
	require.Len(t, l.records(l.hosts[1], "--from", "shop/web", "--to", "CACHE", "--protocol", "tcp"), families)
	require.Regexp(t, `shop/web +shop/db +tcp/8000 +1\d\d\.\d kB +\S+ k?B +closed +ingress rule 2 of shop/db`, l.output(l.hosts[1], "flows", "db"))
	lines := bufio.NewScanner(followed)
	require.True(t, lines.Scan(), "the header")
	require.True(t, lines.Scan())
	require.Regexp(t, `cache +shop/db +udp/8003 .* denied +no ingress rule of shop/db matches`, lines.Text())
	require.NoError(t, errors.Join(follow.Process.Signal(os.Interrupt), follow.Wait()))
	waitFor(t, func() bool {
		stats := strings.Join(strings.Fields(l.output(l.hosts[0], "policy", "stats", "shop")), " ")
		return strings.Contains(stats, fmt.Sprintf("shop/db ingress 1 0 0 0 B shop/db ingress 2 %d ", 2*families)) &&
			strings.Contains(stats, fmt.Sprintf("shop/db ingress denied %d %d ", families, families))
	})
	require.Contains(t, get(t, l.hosts[1].Socket(), "/metrics"), fmt.Sprintf(`weaver_policy_connections_total{direction="ingress",policy="shop/db",rule="denied"} %d`, families))

	for _, finish := range l.finish {
		finish()
	}
	exported, denials := map[netip.AddrPort]uint64{}, 0
	for _, r := range labtest.DecodeIPFIX(t, l.ipfix) {
		port, _ := strconv.Atoi(r["dstport"])
		octets, _ := strconv.ParseUint(r["octets"], 10, 64)
		at := netip.AddrPortFrom(netip.MustParseAddr(r["dstaddr"]+r["dstaddrv6"]), uint16(port))
		c, ours := want[at]
		if !ours {
			continue
		}
		from, to := identities[c.from], identities[c.to]
		require.Equal(t, []string{from.Namespace, from.Name, from.Host, to.Namespace, to.Name, to.Host}, []string{r["100"], r["101"], r["104"], r["102"], r["103"], r["105"]})
		if r["firewall_event"] == "3" {
			denials++
		} else {
			exported[at] += octets
		}
	}
	require.Equal(t, sent, exported)
	require.Equal(t, families, denials)
}

func TestFlowsOffAndBadInput(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.fails("only UDP is supported", "--ipfix-collector", "tcp://127.0.0.1:4739")
	h.start("--mode", "bridge")
	for says, args := range map[string][]string{
		"start the daemon with --flow-records": {"flows"},
		`--port "http": want a number`:         {"flows", "--port", "http"},
		`argument "10.0.0.0/33": invalid CIDR`: {"flows", "10.0.0.0/33"},
		"flow records are off on this host":    {"policy", "suggest", "shop"},
	} {
		_, stderr, code := h.weaver(args...)
		require.Equal(t, 1, code)
		require.Contains(t, stderr, says)
	}
}
