package e2e

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// newServer returns a host for daemons with a DNS server that allocate addresses without other peers.
func newServer(t *testing.T) *host {
	h := newHost(t)
	h.serveDNS()
	h.args = append(h.args, "--ipalloc-init", "consensus=1")
	return h
}

// serveDNS has the daemons of a host answer DNS queries.
func (h *host) serveDNS() {
	h.args = slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" })
	h.args = append(h.args, "--dns-listen-address", "127.0.0.1:5353")
}

func (h *host) client() *api.Client { return api.NewClient(h.socket()) }

// attach attaches a container, which must succeed.
func (h *host) attach(r api.AttachRequest) api.Attachment {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), waitAtMost)
	defer cancel()

	a, err := h.client().Attach(ctx, r)
	require.NoError(h.t, err)
	return a
}

func (h *host) report() api.Report {
	h.t.Helper()
	r, err := h.client().Report(h.t.Context())
	require.NoError(h.t, err)
	return r
}

// names returns the live DNS names with their owners.
func (h *host) names() (out []string) {
	for _, e := range h.report().DNS.Entries {
		if e.Live() {
			out = append(out, e.Hostname+" "+e.Owner)
		}
	}
	return out
}

// container adds a container to the host.
func (h *host) container(name string) *lab.Namespace {
	h.t.Helper()
	c, err := h.Container(name)
	require.NoError(h.t, err)
	return c
}

// process starts a process in a new network namespace, which ends with the process. It returns the process ID.
func (h *host) process() (pid string, kill func()) {
	h.t.Helper()
	cmd := h.Command(context.Background(), "sleep", "1000")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	require.NoError(h.t, cmd.Start())
	kill = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	h.t.Cleanup(kill)
	return fmt.Sprint(cmd.Process.Pid), kill
}

func addresses(t *testing.T, where interface{ Do(func() error) error }, name string) (list []netip.Prefix) {
	t.Helper()
	require.NoError(t, where.Do(func() (err error) { list, err = device.Addresses(name); return err }))
	return list
}

func end(t *testing.T, daemon *lab.Cmd, signal syscall.Signal) {
	t.Helper()
	require.NoError(t, daemon.Process.Signal(signal))
	err := daemon.Wait()
	if signal != syscall.SIGKILL {
		require.NoError(t, err)
	}
}

// TestOneAttachmentForEachNamespace attaches one namespace by two references. There must be one attachment, found by both.
func TestOneAttachmentForEachNamespace(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start()
	c, d := h.container("c1"), h.container("c2")
	first := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "byname"})
	require.Equal(t, first, h.attach(api.AttachRequest{NetNS: c.Path()}))
	_, err := h.client().Attach(t.Context(), api.AttachRequest{NetNS: c.Path(), ID: "other"})
	require.ErrorContains(t, err, "is already attached as byname")
	require.Equal(t, first.Addresses, addresses(t, c, "ethwe"))
	_, err = h.client().Attach(t.Context(), api.AttachRequest{NetNS: d.Path(), ID: "byname"})
	require.ErrorContains(t, err, "byname is already attached as ethwe in "+c.Path())
	require.NotEqual(t, first.Addresses, h.attach(api.AttachRequest{NetNS: d.Path()}).Addresses)

	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{NetNS: c.Path()}))
	require.ErrorContains(t, h.client().Detach(t.Context(), api.DetachRequest{NetNS: c.Path()}), "not attached")
	require.EqualValues(t, 1, h.report().IPAM.ActiveIPs)
}

// TestDeadContainer checks that the names of a container are withdrawn when it ends, and that its address is freed after the
// grace period, also if it ends while no daemon runs. A new container must get neither. An interface that was only away gets its names back.
func TestDeadContainer(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	daemon := h.start("--ipalloc-grace", "1h")
	db, kill := h.process()
	first := h.attach(api.AttachRequest{NetNS: db, Names: []string{"db"}})
	require.Len(t, h.names(), 1)
	away := h.container("away")
	at(t, h, first.Port, into(away))
	waitFor(t, func() bool { return len(h.names()) == 0 })
	at(t, away, first.Port, into(h.Namespace))
	waitFor(t, func() bool { return len(h.names()) == 1 })
	kill()
	waitFor(t, func() bool { return len(h.names()) == 0 })

	web, kill := h.process()
	second := h.attach(api.AttachRequest{NetNS: web, Names: []string{"web"}})
	require.NotEqual(t, first.Addresses, second.Addresses, "others still know that as another")
	require.Equal(t, []string{"web.weave.local. " + second.ID}, h.names())
	end(t, daemon, syscall.SIGTERM)
	h.args = append(h.args, "--ipalloc-grace", "2s")
	daemon = h.start()
	waitFor(t, func() bool { return len(h.report().Attachments) == 1 })
	waitFor(t, func() bool { return h.report().IPAM.ActiveIPs == 1 })

	end(t, daemon, syscall.SIGKILL)
	kill()
	waitFor(t, func() bool { return !slices.Contains(h.devices(), second.Port) })
	h.start()
	waitFor(t, func() bool { r := h.report(); return len(r.Attachments) == 0 && r.IPAM.ActiveIPs == 0 })
	require.Empty(t, h.names())
}

// TestFirstProcessEnds checks that a daemon finds a container whose first process has ended, as after `docker run --network container:web`
// and the end of web.
func TestFirstProcessEnds(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	daemon := h.start("--mode", "bridge")
	pid, kill := h.process()
	h.attach(api.AttachRequest{NetNS: pid})
	other := exec.Command("nsenter", "--net=/proc/"+pid+"/ns/net", "sleep", "1000")
	require.NoError(t, other.Start())
	defer func() { _ = other.Process.Kill(); _ = other.Wait() }()
	waitFor(t, func() bool {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", other.Process.Pid))
		return string(name) == "sleep\n"
	})
	kill()
	end(t, daemon, syscall.SIGTERM)
	h.start("--mode", "bridge")
	require.Equal(t, fmt.Sprintf("/proc/%d/ns/net", other.Process.Pid), h.report().Attachments[0].NetNS)
}

// TestContainerComesBack checks that a container restarted with the same ID keeps its address, and has only the names of the new
// request.
func TestContainerComesBack(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start()
	pid, kill := h.process()
	first := h.attach(api.AttachRequest{NetNS: pid, ID: "web", Names: []string{"blue"}})
	kill()
	pid, kill = h.process()
	again := h.attach(api.AttachRequest{NetNS: pid, ID: "web", Names: []string{"green"}})
	require.Equal(t, first.Addresses, again.Addresses)
	require.Equal(t, []string{"green.weave.local. web"}, h.names())
	kill()
	pid, kill = h.process()
	want := netip.MustParsePrefix("10.32.0.77/12")
	moved := h.attach(api.AttachRequest{NetNS: pid, ID: "web", Addresses: []netip.Prefix{want}})
	require.Equal(t, []netip.Prefix{want}, moved.Addresses)
	require.EqualValues(t, 1, h.report().IPAM.ActiveIPs)

	shared, err := namespace.Open("/proc/" + pid + "/ns/net") // as docker run --network container:web
	require.NoError(t, err)
	defer shared.Close()
	kill()
	pid, _ = h.process()
	require.Equal(t, moved.Addresses, h.attach(api.AttachRequest{NetNS: pid, ID: "web"}).Addresses)
}

// TestFailedAttach checks that a failed request reverses its own changes, and no others.
func TestFailedAttach(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	x, y := colliding()
	c, d := h.container("c1"), h.container("c2")
	taken := h.attach(api.AttachRequest{NetNS: c.Path(), ID: x, Names: []string{"web"}})
	before := h.report().Attachments
	unharmed := func() {
		t.Helper()
		require.Equal(t, before, h.report().Attachments)
		require.Equal(t, taken.Addresses, addresses(t, c, "ethwe"))
		require.Equal(t, []string{"web.weave.local. " + x}, h.names())
		require.EqualValues(t, 1, h.report().IPAM.ActiveIPs)
	}
	free := netip.MustParsePrefix("10.32.0.77/12")
	for says, r := range map[string]api.AttachRequest{
		"choose another ID":   {NetNS: d.Path(), ID: y},
		"address conflict":    {NetNS: d.Path(), ID: "c2", Addresses: append([]netip.Prefix{free}, taken.Addresses...)},
		"invalid name":        {NetNS: c.Path(), ID: x, Names: []string{"good", "a..weave.local"}, Addresses: []netip.Prefix{free}},
		"IPv6 is not enabled": {NetNS: c.Path(), ID: x, Addresses: []netip.Prefix{netip.MustParsePrefix("fd00::1/64")}},
		"is already attached": {NetNS: c.Path(), ID: "c1"},
		"reserved":            {NetNS: d.Path(), ID: "weave:expose"},
		`"_"`:                 {NetNS: d.Path(), ID: "_"},
		"network namespace":   {NetNS: "none", ID: "c2"},
	} {
		_, err := h.client().Attach(t.Context(), r)
		require.ErrorContains(t, err, says)
		unharmed()
	}
	require.ErrorContains(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "weave:expose"}), "reserved")
	end(t, daemon, syscall.SIGKILL)
	h.start()
	waitFor(t, func() bool { return len(h.names()) == 1 })
	unharmed()
}

// colliding returns two IDs with the same name of the host's interface.
func colliding() (x, y string) {
	seen := map[string]string{}
	for i := 0; ; i++ {
		id := fmt.Sprintf("pod%d", i)
		sum := sha256.Sum256([]byte(id))
		name := device.HostName(strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])))
		if other, ok := seen[name]; ok {
			return other, id
		}
		seen[name] = id
	}
}

// TestKilledWhileAttaching kills a daemon while a client waits for an address. Nothing of the request may be left.
func TestKilledWhileAttaching(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.args = append(h.args, "--ipalloc-grace", "1s")
	daemon := h.start("--ipalloc-init", "consensus=3")
	c := h.container("c1")
	failed := make(chan error, 1)
	go func() {
		_, err := h.client().Attach(context.Background(), api.AttachRequest{NetNS: c.Path(), ID: "c1"})
		failed <- err
	}()
	waitFor(t, func() bool { return len(h.report().IPAM.PendingAllocates) == 1 })
	require.Len(t, h.report().Attachments, 1, "it is on record before anything is done for it")
	_, err := h.client().Attach(t.Context(), api.AttachRequest{NetNS: h.container("c2").Path(), ID: "c2", Wait: time.Millisecond})
	require.ErrorContains(t, err, "waiting for other hosts to agree on the first addresses")
	end(t, daemon, syscall.SIGKILL)
	require.Error(t, <-failed)
	h.start()
	waitFor(t, func() bool { return len(h.report().Attachments) == 0 })
	require.Zero(t, h.report().IPAM.ActiveIPs)
}

// TestKilledWhileDetaching kills a daemon that has freed an address, but still has the attachment on record. When the container is
// attached again, it must not get the address back, since another container has it.
func TestKilledWhileDetaching(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	x, y := h.container("c1"), h.container("c2")
	first := h.attach(api.AttachRequest{NetNS: x.Path(), ID: "c1"})
	end(t, daemon, syscall.SIGKILL)
	file := filepath.Join(h.dir, "db-weaver.db")
	onRecord, err := os.ReadFile(file)
	require.NoError(t, err)
	daemon = h.start()
	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
	end(t, daemon, syscall.SIGKILL)
	require.NoError(t, os.WriteFile(file, onRecord, 0o600))

	h.start()
	require.Equal(t, first.Addresses, h.attach(api.AttachRequest{NetNS: y.Path(), ID: "c2"}).Addresses, "the first free one")
	again := h.attach(api.AttachRequest{NetNS: x.Path(), ID: "c1"})
	require.NotContains(t, again.Addresses, first.Addresses[0])
	require.Equal(t, again.Addresses, addresses(t, x, "ethwe"))
}

// TestUnknownOwner loses the records of two containers to whose namespaces the daemon has no path. It frees the
// address of the container that only the allocator knows, and adopts the container that still has its interface.
func TestUnknownOwner(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	c := h.container("c1")
	hidden := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "hidden"})
	ghost := h.attach(api.AttachRequest{NetNS: h.container("c2").Path(), ID: "ghost"})
	end(t, daemon, syscall.SIGKILL)
	require.NoError(t, os.Remove(filepath.Join(h.dir, "db-weaver.db")))
	require.NoError(t, h.Do(func() error { return device.RemovePair(ghost.Port) }))

	h.start()
	require.Len(t, h.report().Attachments, 1)
	require.EqualValues(t, 2, h.report().IPAM.ActiveIPs)
	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "ghost"}))
	require.EqualValues(t, 1, h.report().IPAM.ActiveIPs)
	require.ErrorContains(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "ghost"}), "not attached")

	again := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "hidden"})
	require.Equal(t, hidden.Port, again.Port)
	require.Equal(t, hidden.Addresses, addresses(t, c, "ethwe"))
}

// TestHostAddress checks that a daemon continues to run and reports the reason if the host's address cannot be set, because
// another program has removed its bridge. After the bridge is back, the host must get the address.
func TestHostAddress(t *testing.T) {
	t.Parallel()
	l := labtest.New(t)
	first, second := addHost(t, l, "10.0.0.1"), addHost(t, l, "10.0.0.2")
	_, err := l.Link(first.Host, second.Host, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: netip.MustParsePrefix("10.0.0.2/24")})
	require.NoError(t, err)
	makeBridge := func() {
		require.NoError(t, first.Do(func() error {
			_, err := device.EnsureBridge(device.Bridge{Name: "br0"})
			return err
		}))
	}
	makeBridge()
	first.start("--name", "0a:00:00:00:00:01", "--expose", "--mode", "bridge", "--weave-bridge", "br0", "--ipalloc-init", "consensus=2")
	waitFor(t, func() bool { return len(first.report().IPAM.PendingAllocates) == 1 })
	require.NoError(t, first.Do(func() error { return device.RemoveBridge("br0") }))
	second.start("--name", "0a:00:00:00:00:02", "--ipalloc-init", "consensus=2", "10.0.0.1")
	waitFor(t, func() bool {
		return strings.Contains(get(t, first.socket(), "/status"), "Trouble: device br0: no such network device")
	})
	makeBridge()
	waitFor(t, func() bool { return len(first.report().Bridge.Addresses) == 1 })
	waitFor(t, func() bool { return !strings.Contains(get(t, first.socket(), "/status"), "Trouble") })
}

// TestLeaveWhileWaiting releases the address space while the host waits for its address.
func TestLeaveWhileWaiting(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	daemon := h.start("--expose", "--ipalloc-init", "consensus=3")
	waitFor(t, func() bool { return len(h.report().IPAM.PendingAllocates) == 1 })
	require.NoError(t, h.client().Leave(t.Context()))
	waitFor(t, func() bool { return len(h.report().IPAM.PendingAllocates) == 0 })
	require.Empty(t, h.report().Bridge.Trouble)
	end(t, daemon, syscall.SIGTERM)
}

// TestNameStays checks that restarted daemons without configured names keep their names.
func TestNameStays(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	requireNameStays(t, h, "bridge")

	t.Run("of Weave Net", func(t *testing.T) {
		h := newHost(t)
		require.NoError(t, h.Do(func() error {
			mac, err := net.ParseMAC("0a:00:00:00:00:42")
			require.NoError(t, err)
			_, err = device.EnsureBridge(device.Bridge{Name: "weave", MAC: mac})
			return err
		}))
		h.start("--mode", "bridge")
		require.Equal(t, peer.MustParse("0a:00:00:00:00:42"), h.report().Router.Name)
	})
}

func requireNameStays(t *testing.T, h *host, mode string) {
	t.Helper()
	start := func() *lab.Cmd { return h.start("--mode", mode, "--ipalloc-init", "consensus=1") }
	daemon := start()
	name := h.report().Router.Name
	h.attach(api.AttachRequest{NetNS: h.container("c-" + mode).Path(), ID: "c"})
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		end(t, daemon, signal)
		require.NoError(t, h.Do(func() error {
			link, err := netlink.LinkByName("weave")
			require.NoError(t, err)
			require.Equal(t, name.String(), link.Attrs().HardwareAddr.String())
			return nil
		}))
		daemon = start()
		require.Equal(t, name, h.report().Router.Name)
	}
}
