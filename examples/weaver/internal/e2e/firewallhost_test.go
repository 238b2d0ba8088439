package e2e

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// This file has the helpers for tests with real firewalls.

// firewallHost is a host on which ufw and firewalld can run, with private copies of /etc and /run.
type firewallHost struct {
	*host
	root string
}

func newFirewallHost(t *testing.T, h *host) firewallHost {
	f := firewallHost{h, labtest.RequirePath(t, toolbox.Firewalls(), "root")}
	const prepare = `cp -r "$0/etc" "$1/etc" && mkdir "$1/run" && echo root:x:0:0::/:/bin/sh > "$1/etc/passwd" && echo root:x:0: > "$1/etc/group"`
	require.NoError(t, h.Command(t.Context(), "sh", "-c", prepare, f.root, h.dir).Run())
	return f
}

// script returns a command that runs a shell script. Its processes end with the shell.
func (f firewallHost) script(ctx context.Context, text string) *lab.Cmd {
	const enter = `mount --bind "$1/etc" "$0/etc" && mount --bind "$1/run" "$0/run" && mount --rbind /proc "$0/proc" && mount --rbind /dev "$0/dev" &&
		exec unshare --root "$0" /usr/bin/env -i PATH=/usr/sbin:/usr/bin /bin/sh -ec "$2"`
	return f.Command(ctx, "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", enter, f.root, f.dir, text)
}

func (f firewallHost) sh(text string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), waitAtMost)
	defer cancel()
	out, err := f.script(ctx, text).CombinedOutput()
	require.NoError(f.t, err, "%s\n%s", text, out)
}

// findings runs the check command. It returns whether the check failed, its commands, and its output.
func (h *host) findings(flags ...string) (failed bool, fixes []string, text string) {
	list := h.runCheck(flags...)
	for _, r := range list {
		if r.Fix != "" && !slices.Contains(fixes, r.Fix) {
			fixes = append(fixes, r.Fix)
		}
	}
	var b strings.Builder
	require.NoError(h.t, check.Write(&b, list))
	return check.Worst(list) == check.Failed, fixes, b.String()
}

// A flow is a TCP connection to a listening port.
type flow struct {
	from *lab.Namespace
	to   netip.AddrPort
}

// tryFlows starts to connect, and returns a function that waits for the flows that fail.
func tryFlows(t *testing.T, patience time.Duration, flows ...flow) (failed func() []netip.AddrPort) {
	lost := make([]netip.AddrPort, len(flows))
	var wg sync.WaitGroup
	for i, f := range flows {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			if conn, err := f.from.DialContext(ctx, "tcp", f.to.String()); err != nil {
				lost[i] = f.to
			} else {
				conn.Close()
			}
		})
	}
	return func() []netip.AddrPort {
		wg.Wait()
		return slices.DeleteFunc(lost, func(a netip.AddrPort) bool { return !a.IsValid() })
	}
}

func listenAt(t *testing.T, ns *lab.Namespace, addr netip.Addr, port uint16) netip.AddrPort {
	l, err := ns.Listen("tcp", netip.AddrPortFrom(addr, port).String())
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

// requireESP checks that ESP packets pass the firewall of their destination. A raw socket receives them
// even if the kernel has no ESP.
func requireESP(t *testing.T, from, to *lab.Namespace, addr netip.Addr) {
	var in net.PacketConn
	require.NoError(t, to.Do(func() (err error) { in, err = net.ListenPacket("ip4:50", addr.String()); return err }))
	defer in.Close()
	out, err := from.DialContext(t.Context(), "ip4:50", addr.String())
	require.NoError(t, err)
	defer out.Close()
	_, err = out.Write([]byte("SPI.SEQ.payload."))
	require.NoError(t, err)
	require.NoError(t, in.SetReadDeadline(time.Now().Add(waitAtMost)))
	_, _, err = in.ReadFrom(make([]byte, 100))
	require.NoError(t, err, "ESP")
}

// The addresses of the hosts of firewallPair.
var (
	lanA  = netip.MustParseAddr("10.99.0.1")
	lanB  = netip.MustParseAddr("10.99.0.2")
	lanB6 = netip.MustParseAddr("2001:db8:99::2")
)

// firewallPair returns two hosts without daemons. The first has a running firewall, and will serve DNS.
func firewallPair(t *testing.T, fw firewall) (a firewallHost, b *host) {
	h, b := pair(t)
	a = newFirewallHost(t, h)
	a.args = slices.DeleteFunc(a.args, func(arg string) bool { return arg == "--no-dns" })
	addAddress(t, a.Namespace, "eth0", lanB6.Prev(), 64)
	addAddress(t, b.Namespace, "eth0", lanB6, 64)
	if fw.daemon != "" {
		cmd := a.script(t.Context(), fw.daemon)
		cmd.Stderr = os.Stderr
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
	}
	a.sh(fw.start)
	return a, b
}

// A resident is a container on the host with the firewall, with its default route via that host.
type resident struct {
	flows   []flow           // what it needs: to and from a container on the other host, DNS, and the outside
	ports   []netip.AddrPort // on which it listens
	private []flow           // to a port of the host that no rule opens
	*lab.Namespace
}

// addResident attaches a container on each host, in a new named network or else in the default network.
func addResident(t *testing.T, a firewallHost, b *host, network string) resident {
	if network != "" {
		a.says("network", "create", network)
	}
	r := resident{Namespace: a.container("near-" + network)}
	far := b.container("far-" + network)
	att := a.attach(api.AttachRequest{NetNS: r.Path(), Network: network, DefaultRoute: true})

	for _, addr := range att.Addresses {
		port := listenAt(t, r.Namespace, addr.Addr(), 0)
		r.ports = append(r.ports, port)
		r.flows = append(r.flows, flow{far, port})
	}
	for _, addr := range b.attach(api.AttachRequest{NetNS: far.Path(), Network: network}).Addresses {
		r.flows = append(r.flows, flow{r.Namespace, listenAt(t, far, addr.Addr(), 0)})
	}
	for gateway, outside := range map[netip.Addr]netip.Addr{att.Gateway: lanB, att.Gateway6: lanB6} {
		if gateway.IsValid() {
			r.flows = append(r.flows, flow{r.Namespace, netip.AddrPortFrom(gateway, 53)}, flow{r.Namespace, listenAt(t, b.Namespace, outside, 0)})
			r.private = append(r.private, flow{r.Namespace, listenAt(t, a.Namespace, gateway, 0)})
		}
	}
	return r
}

// requireServed checks that all flows of the residents work, and that the check agrees.
func (f firewallHost) requireServed(residents ...resident) {
	f.t.Helper()
	var flows []flow
	for _, r := range residents {
		flows = append(flows, r.flows...)
	}

	lost := tryFlows(f.t, 3*time.Second, flows...)()
	for end := time.Now().Add(waitAtMost); len(lost) > 0 && time.Now().Before(end); time.Sleep(lookEvery) {
		lost = tryFlows(f.t, 3*time.Second, flows...)() // the daemon may still be restoring its rules
	}
	failed, fixes, text := f.findings()
	require.Empty(f.t, lost, text)
	require.False(f.t, failed, text)
	require.Empty(f.t, fixes, text)

	// The status follows the rules within seconds.
	waitFor(f.t, func() bool { s := f.report().Bridge.Firewall; return len(s.Trouble)+len(s.Warnings) == 0 })
}

// requireClosed checks that no flow connects.
func requireClosed(t *testing.T, flows ...flow) {
	t.Helper()
	var all []netip.AddrPort
	for _, f := range flows {
		all = append(all, f.to)
	}
	require.Equal(t, all, tryFlows(t, time.Second, flows...)())
}

// between returns the flows from each resident to the other, which the host must not route.
func between(x, y resident) (flows []flow) {
	for i := range x.ports {
		flows = append(flows, flow{x.Namespace, y.ports[i]}, flow{y.Namespace, x.ports[i]})
	}
	return flows
}
