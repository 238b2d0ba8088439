package device_test

import (
	"encoding/binary"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestLinkPrefixes configures a host as network managers and VPN clients do. WatchSubnets must
// report every command that changes the prefixes.
func TestLinkPrefixes(t *testing.T) {
	ip := labtest.RequireTool(t, "ip", "iproute2")
	labtest.RequireTAP(t)

	const devices = "link set lo up; link add eth0 up type veth peer name eth1; link set eth1 up; tuntap add tun0 mode tun; link set tun0 up"
	for _, c := range []struct {
		name, commands, want string
		quiet                bool // no command may be reported
	}{
		{name: "subnets", commands: "addr add 11.0.0.1/24 dev eth0; addr add 2a00:1::1/64 dev eth0", want: "11.0.0.0/24 2a00:1::/64"},
		{name: "noprefixroute", commands: "addr add 2a00:1::1/64 dev eth0 noprefixroute", want: "2a00:1::/64"},
		{
			name: "DHCPv6", want: "2a00:1::/64 2a00:1::1/128",
			commands: "addr add 2a00:1::1/128 dev eth0; route add 2a00:1::/64 dev eth0 proto ra; route add ::/0 via fe80::1 dev eth0",
		},
		{name: "removed route", commands: "route add 2a00:1::/64 dev eth0; route del 2a00:1::/64"},
		{name: "device goes down", commands: "route add 11.0.0.0/24 dev eth0; link set eth0 down"},
		{name: "device is deleted", commands: "route add 11.0.0.0/24 dev eth0; link del eth0"},
		{name: "bridge", commands: "link add docker0 up type bridge; addr add 2a00:1::1/80 dev docker0", want: "2a00:1::/80"},
		{name: "loopback", commands: "addr add 11.0.0.1/24 dev lo", want: "11.0.0.0/24"},
		{
			name: "gateway outside the subnet", want: "11.0.0.1/32 12.0.0.1/32 2a00:1::1/128",
			commands: "addr add 11.0.0.1/32 dev eth0; route add default via 12.0.0.1 dev eth0 onlink; route add 2a00:2::/32 via 2a00:1::1 dev eth0 onlink",
		},
		{
			name: "multipath", want: "12.0.0.1/32 12.0.0.2/32",
			commands: "route add 13.0.0.0/8 nexthop via 12.0.0.1 dev eth0 onlink nexthop via 12.0.0.2 dev eth1 onlink",
		},
		{name: "nexthop object", commands: "nexthop add id 1 via 12.0.0.1 dev eth0 onlink; route add 13.0.0.0/8 nhid 1", want: "12.0.0.1/32"},
		{
			name: "point-to-point peers", want: "12.0.0.1/32 2a00:2::1/128",
			commands: "addr add 11.0.0.1 peer 12.0.0.1 dev tun0; addr add 2a00:1::1 peer 2a00:2::1 dev tun0 noprefixroute",
		},
		{name: "gateway in a tunnel", commands: "route add 12.0.0.1 dev tun0; route add default via 12.0.0.1", want: "12.0.0.1/32"},

		{name: "default routes", commands: "route add default dev eth0; route add ::/0 dev eth0"},
		{name: "split tunnel", commands: "route add 11.0.0.0/8 dev tun0; route add 192.169.0.0/16 dev tun0; route add 2a00:1::/32 dev tun0"},
		{name: "address without a subnet", commands: "addr add 11.0.0.1/0 dev eth0; addr add 2a00:1::1/3 dev eth0"},
		{
			name: "half routes", quiet: true,
			commands: "route add 0.0.0.0/1 dev eth0; route add 128.0.0.0/1 dev eth0; route add ::/1 dev eth0; route add 2000::/3 dev eth0",
		},
		{name: "other table", commands: "route add 11.0.0.0/8 dev eth0 table 100; route add 12.0.0.0/24 dev eth0 table 510", quiet: true},
		{name: "routed", commands: "route add 2a00:1::/64 via fe80::1 dev eth0; route add 11.0.0.0/24 via inet6 fe80::1 dev eth0", quiet: true},
		{name: "discarded", commands: "route add blackhole 11.0.0.0/24; route add unreachable 2a00:1::/56", quiet: true},
		{name: "container", commands: "link add pod0 type veth peer name pod1; link set pod0 up; route add 10.1.0.7 dev pod0", quiet: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			run := func(command string) {
				out, err := exec.Command(ip, strings.Fields(command)...).CombinedOutput()
				require.NoError(t, err, "ip %s: %s", command, out)
			}

			within(t, must(labtest.New(t).Host("host")), func() {
				for command := range strings.SplitSeq(devices, ";") {
					run(command)
				}
				w := must(nlwatch.Open(device.SubnetEvents()))
				defer w.Close()

				for command := range strings.SplitSeq(c.commands, ";") {
					before := linkPrefixes()
					run(command)

					reported := slices.ContainsFunc(w.Drain().Messages, device.AffectsSubnets)
					if c.quiet {
						require.False(t, reported, command)
					}
					if linkPrefixes() != before {
						require.True(t, reported, command)
					}
				}
				require.Equal(t, c.want, linkPrefixes())
			})
		})
	}
}

// TestLinkPrefixesWithNexthopIDs configures a host whose routes name only their nexthop objects.
func TestLinkPrefixesWithNexthopIDs(t *testing.T) {
	batch := exec.Command(labtest.RequireTool(t, "ip", "iproute2"), "-batch", "-")
	batch.Stdin = strings.NewReader(`link set lo up
		link add eth0 up type veth peer name eth1
		link set eth1 up
		nexthop add id 1 dev eth0
		nexthop add id 2 via 12.0.0.1 dev eth0 onlink
		nexthop add id 3 via 12.0.0.2 dev eth1 onlink
		nexthop add id 4 group 2/3
		nexthop add id 5 via fe80::1 dev eth0
		nexthop add id 6 blackhole
		route add 11.0.0.0/24 nhid 1
		route add 13.0.0.0/24 nhid 4
		route add 2a00:1::/64 nhid 5
		route add 14.0.0.0/24 nhid 6
	`)

	within(t, must(labtest.New(t).Host("host")), func() {
		require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/nexthop_compat_mode", []byte("0"), 0))
		out, err := batch.CombinedOutput()
		require.NoError(t, err, "%s", out)

		require.Equal(t, "11.0.0.0/24 12.0.0.1/32 12.0.0.2/32", linkPrefixes())
	})
}

// linkPrefixes returns the result of LinkPrefixes as sorted text.
func linkPrefixes() string {
	var texts []string
	for _, p := range must(device.LinkPrefixes()) {
		texts = append(texts, p.String())
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), " ")
}

func FuzzParseLinkRoute(f *testing.F) {
	header := []byte{unix.AF_INET, 24, 0, 0, unix.RT_TABLE_MAIN, 0, 0, unix.RTN_UNICAST, 0, 0, 0, 0}
	gateway := nlmsg.Attr(unix.RTA_GATEWAY, []byte{11, 0, 0, 1})
	f.Add(slices.Concat(header, gateway))
	f.Add(slices.Concat(header, nlmsg.Attr(unix.RTA_VIA, []byte{unix.AF_INET6})))
	for _, size := range []byte{0, 16, 200} {
		f.Add(slices.Concat(header, nlmsg.Attr(unix.RTA_MULTIPATH, []byte{size, 0, unix.RTNH_F_ONLINK, 0, 1, 0, 0, 0}, gateway)))
	}

	const nexthopID = 30 // RTA_NH_ID
	id := binary.NativeEndian.AppendUint32(nil, 1)
	viaObject := slices.Concat(header, nlmsg.Attr(nexthopID, id))
	f.Add(slices.Concat(make([]byte, binary.Size(unix.Nhmsg{})), nlmsg.Attr(unix.NHA_GROUP, id)))

	f.Fuzz(func(_ *testing.T, data []byte) {
		device.ParseLinkRoute(data, nil)
		device.ParseLinkRoute(viaObject, map[int][]byte{1: data})
	})
}
