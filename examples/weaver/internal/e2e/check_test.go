package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// runCheck runs the check command once, with enough time for an overloaded machine.
func (h *host) runCheck(flags ...string) (list []check.Result) {
	h.t.Helper()
	var stdout, stderr strings.Builder
	cmd := h.Command(h.t.Context(), cmp.Or(h.program, weaverPath(h.t)), append([]string{"check", "--json", "--timeout=40s", "--http-addr", h.socket()}, flags...)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the exit code is checked below
	errs, code := stderr.String(), cmd.ProcessState.ExitCode()
	require.NoError(h.t, json.Unmarshal([]byte(stdout.String()), &list), errs)
	require.NotEmpty(h.t, list)
	require.Equal(h.t, map[bool]int{false: 0, true: 1}[check.Worst(list) == check.Failed], code, errs)
	return list
}

// checked runs the check command and returns its failures and warnings, one per line. It omits the
// warning about a missing password, because most tests run without encryption.
func (h *host) checked(args ...string) string {
	h.t.Helper()
	list := h.runCheck(append([]string{"--db-prefix", filepath.Join(h.dir, "db-")}, args...)...)
	list = slices.DeleteFunc(list, func(r check.Result) bool {
		return r.State == check.OK || r.State == check.Warning && strings.HasPrefix(r.Text, "no password is set")
	})
	var text strings.Builder
	require.NoError(h.t, check.Write(&text, list))
	return text.String()
}

// dropInput has the host drop what it gets by UDP, or everything if udp is false.
func (h *host) dropInput(udp bool) {
	h.t.Helper()
	h.nft(func(c *nftables.Conn) {
		table := c.AddTable(&nftables.Table{Name: "test", Family: nftables.TableFamilyINet})
		policy := nftables.ChainPolicyDrop
		if udp {
			policy = nftables.ChainPolicyAccept
		}
		chain := c.AddChain(&nftables.Chain{
			Name: "input", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter, Policy: &policy,
		})
		if udp {
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
				&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_UDP}},
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(6783)},
				&expr.Verdict{Kind: expr.VerdictDrop},
			}})
		}
	})
}

// TestCheckBeforeLaunch injects faults into a host on which no daemon runs. Each must be named, and none on a healthy host.
func TestCheckBeforeLaunch(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	listen := func(network, address string) func(h, _ *host) error {
		return func(h, _ *host) error {
			if network == "tcp4" {
				l, err := h.Listen(network, address)
				t.Cleanup(func() { l.Close() })
				return err
			}
			c, err := h.ListenPacket(network, address)
			t.Cleanup(func() { c.Close() })
			return err
		}
	}
	resolver := func(address string) func(h, _ *host) error {
		return func(h, _ *host) error {
			h.setResolvConf("nameserver " + address + "\n")
			return os.WriteFile(file, []byte("nameserver "+address+"\n"), 0o600)
		}
	}
	for _, tt := range []struct {
		name   string
		inject func(h, peer *host) error
		args   []string
		want   string
	}{
		{"healthy", nil, nil, ""},
		{"own address in the peer list", nil, []string{"10.99.0.1"}, ""},
		{"TCP port in use", listen("tcp4", "10.99.0.1:6783"), nil, fmt.Sprintf("(process %d); choose another with --port", os.Getpid())},
		{"UDP port in use", listen("udp4", "10.99.0.1:6783"), nil, "UDP port 6783 for overlay traffic"},
		{"tunnel port in use", listen("udp4", "10.99.0.1:6784"), nil, "UDP port 6784 for kernel tunnels"},
		{"ports in use at other addresses", listen("tcp4", "10.99.0.1:6783"), []string{"--host", "127.0.0.1", "--dns-listen-address", "[::1]:53"}, ""},
		{"resolver of the system", listen("udp4", "127.0.0.53:53"), nil, ""},
		{"resolver on all addresses", listen("udp4", ":53"), []string{"--dns-listen-address", "0.0.0.0:53"}, "UDP port 53 for DNS"},
		{"no bridge", func(h, _ *host) error {
			return h.Do(func() error {
				return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "weave"}, PeerName: "other"})
			})
		}, nil, "device weave is a veth, not a bridge"},
		{"range in use", func(h, _ *host) error {
			return h.Do(func() error {
				lo, err := netlink.LinkByName("lo")
				require.NoError(t, err)
				_, subnet, err := net.ParseCIDR("10.40.0.0/24")
				require.NoError(t, err)
				return netlink.RouteAdd(&netlink.Route{LinkIndex: lo.Attrs().Index, Dst: subnet})
			})
		}, nil, "10.32.0.0/12 overlaps with this host's route to 10.40.0.0/24"},
		{"files cannot be written", func(*host, *host) error { return os.WriteFile(file, nil, 0o600) }, []string{"--db-prefix", file + "/db-"}, "is not a directory"},
		{"forwarding is dropped", func(h, _ *host) error {
			h.nft(func(c *nftables.Conn) {
				drop := nftables.ChainPolicyDrop
				c.AddChain(&nftables.Chain{
					Name: "forward", Table: c.AddTable(&nftables.Table{Name: "firewalld", Family: nftables.TableFamilyINet}), Type: nftables.ChainTypeFilter,
					Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter, Policy: &drop,
				})
			})
			return nil
		}, nil, "-> firewall-cmd --zone=trusted --change-interface=weave"},
		{"peers are dropped", func(h, _ *host) error { h.dropInput(false); return nil }, nil, "-> nft 'insert rule inet test input tcp dport 6783 accept'"},
		{"peers are dropped by firewalld", func(h, _ *host) error {
			h.nft(func(c *nftables.Conn) {
				c.AddChain(&nftables.Chain{
					Name: "filter_INPUT", Table: c.AddTable(&nftables.Table{Name: "firewalld", Family: nftables.TableFamilyINet}), Type: nftables.ChainTypeFilter,
					Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter, Policy: new(nftables.ChainPolicyDrop),
				})
			})
			return nil
		}, nil, "&& firewall-cmd --permanent --add-port=6783/tcp --add-port=6783-6784/udp"},
		{"peers are accepted as by ufw", func(h, _ *host) error {
			h.nft(func(c *nftables.Conn) {
				table, drop := c.AddTable(&nftables.Table{Name: "filter", Family: nftables.TableFamilyIPv4}), nftables.ChainPolicyDrop
				input := c.AddChain(&nftables.Chain{
					Name: "INPUT", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter, Policy: &drop,
				})
				ports := c.AddChain(&nftables.Chain{Name: "ufw-user-input", Table: table})
				c.AddRule(&nftables.Rule{Table: table, Chain: input, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: ports.Name}}})
				c.AddRule(&nftables.Rule{Table: table, Chain: ports, Exprs: []expr.Any{
					&expr.Match{Name: "tcp", Info: &xt.Tcp{SrcPorts: [2]uint16{0, 65535}, DstPorts: [2]uint16{6783, 6784}}},
					&expr.Verdict{Kind: expr.VerdictAccept},
				}})
			})
			return nil
		}, nil, ""},
		{"peer without daemon", nil, []string{"10.99.0.2"}, "10.99.0.2:6783 refuses TCP connections"},
		{"peer behind a firewall", func(_, peer *host) error { peer.dropInput(false); return nil }, []string{"10.99.0.2"}, "10.99.0.2:6783 does not respond: the host is down, or a firewall"},
		{"peer without a name", nil, []string{"nowhere.invalid"}, "cannot resolve nowhere.invalid:6783"},
		{"name server is weaver itself", resolver("10.99.0.1"), []string{"--resolv-conf", file}, "10.99.0.1:53 is weaver's own DNS server"}, // two causes: the file, and the listen address
		{"systemd-resolved is not running yet", resolver("127.0.0.53"), []string{"--resolv-conf", file}, "127.0.0.53:53 does not respond"},
		{"name server is silent", resolver("10.99.0.9"), []string{"--resolv-conf", file}, "10.99.0.9:53 does not respond"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h, peer := pair(t)
			if tt.inject != nil {
				require.NoError(t, tt.inject(h, peer))
			}
			got := h.checked(tt.args...)
			require.Contains(t, got, tt.want)
			if tt.want == "" {
				require.Empty(t, got)
			} else {
				require.Equal(t, 1, strings.Count(got, "\nfailed")+strings.Count("\n"+got, "\nwarning")+strings.Count(got[:6], "failed"), "only that: %s", got)
			}
		})
	}
}

// pair returns two hosts on one network, the first with the address 10.99.0.1.
func pair(t *testing.T) (a, b *host) {
	l := labtest.New(t)
	sw, err := l.Switch("lan")
	require.NoError(t, err)
	a, b = addHost(t, l, "10.99.0.1"), addHost(t, l, "10.99.0.2")
	for _, h := range []*host{a, b} {
		join(t, sw, h)
	}
	return a, b
}

func join(t *testing.T, sw *lab.Switch, h *host) *lab.Link {
	t.Helper()
	link, err := sw.Join(h.Host, netip.PrefixFrom(netip.MustParseAddr(h.args[slices.Index(h.args, "--host")+1]), 24))
	require.NoError(t, err)
	return link
}

// TestCheckDaemon injects faults into a running cluster. The first host must name all of them.
func TestCheckDaemon(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	sw, err := l.Switch("lan")
	require.NoError(t, err)
	number := 0
	start := func(change func(*host, *lab.Link), flags ...string) *host {
		number++
		h := addHost(t, l, fmt.Sprintf("10.99.0.%d", number))
		link := join(t, sw, h)
		if change != nil {
			change(h, link)
		}
		h.start(append([]string{
			"--mode", "bridge", "--name", fmt.Sprintf("0a::%d", number), "--nickname", fmt.Sprintf("host%d", number),
			"--password", randomPassword, "--ipalloc-init", "consensus=2", "10.99.0.1",
		}, flags...)...)
		return h
	}
	first := start(nil)
	first.report()
	require.Contains(t, first.checked(), "address ring") // one host of two: it waits for the other
	newcomer := addHost(t, l, "10.99.0.99")
	join(t, sw, newcomer)
	require.Regexp(t, `failed +peer .*password does not match`, newcomer.checked("--password", randomPassword+"x", "10.99.0.1"))
	require.Regexp(t, `failed +peer .*the other end has one`, newcomer.checked("10.99.0.1"))
	require.NotContains(t, newcomer.checked("--password", randomPassword, "10.99.0.1"), "password")
	second := start(nil)
	c := first.container("c1")
	first.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
	second.attach(api.AttachRequest{NetNS: second.container("c2").Path(), ID: "c2"})
	waitFor(t, func() bool { return first.checked() == "" })

	start(func(h *host, _ *lab.Link) { h.dropInput(true) }, "--no-discovery")                        // host3: two causes, since TCP passes
	start(func(_ *host, link *lab.Link) { require.NoError(t, link.SetMTU(1200)) }, "--no-discovery") // host4: two causes, since the bridge has the usual MTU
	other := start(nil, "--no-discovery", "--ipalloc-range", "10.48.0.0/16")
	require.NoError(t, first.Do(func() error { // the container's interface is gone, the container is not
		link, err := netlink.LinkByName(first.report().Attachments[0].Port)
		require.NoError(t, err)
		return netlink.LinkDel(link)
	}))
	require.Contains(t, first.checked(), "the interface of c1 is missing")
	want := []string{
		"host3 is reachable over TCP but not over UDP", "the path to host4 has an MTU of", "all hosts --mtu",
	}
	var got string
	defer func() { t.Log(got) }()
	waitFor(t, func() bool {
		got = first.checked()
		return !slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(got, text) })
	})
	waitFor(t, func() bool {
		got = other.checked()
		return strings.Contains(got, "the address range is 10.48.0.0/16 here and 10.32.0.0/12 on host")
	})
}

// TestCheckRouter checks that an exposed host that does not forward gets a warning, which becomes a
// failure once a container routes via the host.
func TestCheckRouter(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start("--mode", "bridge", "--expose")
	waitFor(t, func() bool { return len(h.report().Bridge.Firewall.Exposed) > 0 })
	require.Contains(t, h.checked(), "-> sysctl -w net.ipv4.ip_forward=1")
	h.attach(api.AttachRequest{NetNS: h.container("plain").Path()})
	require.NotContains(t, h.checked(), "failed")
	h.attach(api.AttachRequest{NetNS: h.container("routed").Path(), DefaultRoute: true})
	require.Regexp(t, "failed +daemon +the host does not forward", h.checked())
}
