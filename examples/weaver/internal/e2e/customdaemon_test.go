//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// customDaemon is the program in examples/containers.
type customDaemon struct {
	t            *testing.T
	host         *lab.Host
	program, dir string
	kill         func()
}

func (d *customDaemon) start(peer string) {
	cmd := d.host.Command(context.Background(), d.program, peer)
	cmd.Dir, cmd.Env, cmd.Stderr = d.dir, append(os.Environ(), "PASSWORD="), d.t.Output()
	require.NoError(d.t, cmd.Start())
	d.kill = func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
	waitFor(d.t, func() bool {
		conn, err := d.dial(d.t.Context(), "", "")
		return err == nil && conn.Close() == nil
	})
}

func (d *customDaemon) dial(context.Context, string, string) (net.Conn, error) {
	return net.Dial("unix", filepath.Join(d.dir, "containers.sock"))
}

func (d *customDaemon) request(method, path string) []byte {
	req, err := http.NewRequestWithContext(d.t.Context(), method, "http://host"+path, nil)
	require.NoError(d.t, err)
	resp, err := (&http.Transport{DialContext: d.dial, DisableKeepAlives: true}).RoundTrip(req)
	require.NoError(d.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(d.t, err)
	require.Equal(d.t, http.StatusOK, resp.StatusCode, "%s", body)
	return body
}

func (d *customDaemon) status() (st struct {
	Workloads []node.Workload
	Mesh      mesh.Status
}) {
	require.NoError(d.t, json.Unmarshal(d.request("GET", "/"), &st))
	return st
}

func (d *customDaemon) attach(id, query string) node.Workload {
	d.request("PUT", "/"+id+"?"+query)
	list := d.status().Workloads
	return list[slices.IndexFunc(list, func(w node.Workload) bool { return w.ID == id })]
}

// lookupFrom asks a workload's resolver from inside its namespace.
func lookupFrom(t *testing.T, ns *lab.Namespace, w node.Workload, name string) []netip.Addr {
	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return ns.DialContext(ctx, network, netip.AddrPortFrom(w.Resolver, 53).String())
	}}
	addrs, _ := r.LookupNetIP(t.Context(), "ip4", name+"."+w.Domain+".")
	return addrs
}

// serveUDPEcho echoes datagrams on port 7 until the test ends.
func serveUDPEcho(t *testing.T, ns *lab.Namespace) {
	conn, err := ns.ListenPacket("udp4", ":7")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		for buf := make([]byte, 64); ; {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(buf[:n], from)
		}
	}()
}

// echoOnce sends one datagram, which it never repeats, and waits for its echo.
func echoOnce(ns *lab.Namespace, to netip.Addr, timeout time.Duration) error {
	conn, err := ns.DialContext(context.Background(), "udp4", netip.AddrPortFrom(to, 7).String())
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err = conn.Write([]byte("hello")); err == nil {
		_, err = conn.Read(make([]byte, 64))
	}
	return err
}

// TestCustomDaemon runs examples/containers, which knows only package node, in a cluster with weaver.
func TestCustomDaemon(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.RequireTAP(t)
	l := labtest.New(t)
	a := addHost(t, l, "192.0.2.1")
	a.args = slices.DeleteFunc(a.args, func(arg string) bool { return arg == "--no-dns" })
	other, err := l.Host("custom")
	require.NoError(t, err)
	_, err = l.Link(a.Host, other, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)
	b := &customDaemon{t: t, host: other, dir: labtest.TempDir(t)}
	b.program = filepath.Join(b.dir, "containers")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", b.program, "github.com/overweave/overweave/examples/containers").CombinedOutput()
	require.NoError(t, err, "%s", out)
	a.start()
	b.start("192.0.2.1")
	defer func() { b.kill() }()

	serve := func(name, in, service string) netip.Addr {
		_, err := a.client().CreateNetwork(t.Context(), network.Network{Name: in})
		require.NoError(t, err)
		ns, err := a.Container(name)
		require.NoError(t, err)
		serveUDPEcho(t, ns)
		att, err := a.client().Attach(t.Context(), api.AttachRequest{ID: name, NetNS: ns.Path(), Network: in, Names: []string{name}, Service: service})
		require.NoError(t, err)
		return att.Addresses[0].Addr()
	}
	db, ledger := serve("db", "shop", "store"), serve("ledger", "bank", "")
	web, err := other.Container("web")
	require.NoError(t, err)
	client := b.attach("web", "network=shop&netns="+web.Path())
	waitFor(t, func() bool { return slices.Contains(lookupFrom(t, web, client, "db"), db) })
	var virtual netip.Addr
	waitFor(t, func() bool {
		addrs := lookupFrom(t, web, client, "store")
		virtual = append(addrs, db)[0]
		return virtual != db && echoOnce(web, virtual, time.Second) == nil
	})

	t.Log("a virtual machine")
	vm := b.attach("vm", "network=shop&tap")
	guest := labtest.TAPGuest(t, other.Namespace, vm.Port, vm.MAC, vm.Addresses...)
	waitFor(t, func() bool { return slices.Contains(lookupFrom(t, guest, vm, "db"), db) })
	require.Equal(t, []netip.Addr{db}, lookupFrom(t, guest, vm, "store"), "a guest gets the backends")
	require.NoError(t, echoOnce(guest, db, waitAtMost))
	require.Empty(t, lookupFrom(t, guest, vm, "ledger.bank"))
	intruder := b.attach("intruder", "network=shop&tap") // it takes the whole range for its own link
	require.Error(t, echoOnce(labtest.TAPGuest(t, other.Namespace, intruder.Port, intruder.MAC, netip.PrefixFrom(intruder.Addresses[0].Addr(), 12)), ledger, time.Second))
	teller := b.attach("teller", "network=bank&tap")
	require.NoError(t, echoOnce(labtest.TAPGuest(t, other.Namespace, teller.Port, teller.MAC, teller.Addresses...), ledger, waitAtMost))

	t.Log("a crash")
	inKernel := func() bool {
		list := b.status().Mesh.Connections
		return len(list) == 1 && list[0].Link.Overlay == "fastdp2" && list[0].Link.Established && echoOnce(web, db, time.Second) == nil
	}
	waitFor(t, inKernel)
	before := b.status().Workloads
	sending, stop := context.WithCancel(t.Context())
	defer stop()
	lost := make(chan error, 1)
	b.kill()
	require.NoError(t, echoOnce(web, virtual, waitAtMost), "while the daemon is down")
	go func() {
		var err error
		for tick := time.Tick(2 * time.Millisecond); sending.Err() == nil && err == nil; <-tick {
			err = echoOnce(web, virtual, 20*time.Second)
		}
		lost <- err
	}()
	b.start("192.0.2.1")
	waitFor(t, inKernel)
	waitFor(t, func() bool { return slices.Contains(lookupFrom(t, web, client, "db"), db) })
	stop()
	require.NoError(t, <-lost)
	for i := range before {
		before[i].Changed = time.Time{}
	}
	require.Equal(t, before, b.status().Workloads)
}
