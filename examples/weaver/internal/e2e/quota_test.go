package e2e

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/ipam/network"
)

// A neighbour is a container in a named network.
type neighbour struct {
	*lab.Namespace
	api.Attachment
}

// startNeighbours starts a daemon, and attaches the container "flooder" to one network and the container "web" to another.
func startNeighbours(t *testing.T) (h *host, daemon *lab.Cmd, flooder, web neighbour) {
	h = newServer(t)
	daemon = h.start("--dns-listen-address", "0.0.0.0:53", "--resolv-conf", os.DevNull)
	for _, name := range []string{"shop", "noisy"} {
		_, err := h.client().CreateNetwork(t.Context(), network.Network{Name: name})
		require.NoError(t, err)
	}
	return h, daemon, h.neighbour("flooder", "noisy"), h.neighbour("web", "shop")
}

func (h *host) neighbour(id, network string) neighbour {
	ns := h.container(id)
	return neighbour{ns, h.attach(api.AttachRequest{NetNS: ns.Path(), ID: id, Network: network, Resolver: true})}
}

// awaitCulprit waits for a problem, which must blame the flooder and must be the only problem.
func (h *host) awaitCulprit(code problem.Code) {
	waitFor(h.t, func() bool {
		return slices.ContainsFunc(h.report().Problems, func(p problem.Problem) bool { return p.Code == code })
	})
	problems := h.report().Problems
	require.Len(h.t, problems, 1)
	require.Equal(h.t, "noisy", problems[0].Subject)
	require.Contains(h.t, problems[0].Text, "flooder")
}

// TestGroupFlood lets one network overflow the bridge's multicast table. Snooping must come back, and a member of
// another network that has joined a group meanwhile must still receive it.
func TestGroupFlood(t *testing.T) {
	t.Parallel()
	bridge := labtest.RequireTool(t, "bridge", "iproute2")
	h, daemon, flooder, web := startNeighbours(t)
	sender := h.neighbour("sender", "shop")
	snoops := func() (on bool) {
		require.NoError(t, h.Do(func() error {
			link, err := netlink.LinkByName("weave")
			on = err == nil && *link.(*netlink.Bridge).MulticastSnooping
			return err
		}))
		return on
	}
	reports, err := flooder.DialContext(t.Context(), "ip4:2", "224.0.0.22")
	require.NoError(t, err)
	defer reports.Close()
	next := netip.MustParseAddr("239.1.0.0")
	flood := func() {
		const reportV3, groups, changeToExclude = 0x22, 128, 4
		report := []byte{reportV3, 0, 0, 0, 0, 0, 0, groups}
		for range groups {
			next = next.Next()
			report = append(append(report, changeToExclude, 0, 0, 0), next.AsSlice()...)
		}
		binary.BigEndian.PutUint16(report[2:], checksum.Final(checksum.Sum(report, 0)))
		_, err := reports.Write(report)
		require.NoError(t, err)
	}

	require.NoError(t, daemon.Process.Signal(syscall.SIGSTOP))
	for snoops() {
		flood()
	}
	group := &net.UDPAddr{IP: net.IPv4(239, 200, 0, 1), Port: 5000}
	var member *net.UDPConn
	require.NoError(t, web.Do(func() (err error) {
		member, err = net.ListenMulticastUDP("udp4", nil, group)
		return err
	}))
	defer member.Close()
	require.NoError(t, daemon.Process.Signal(syscall.SIGCONT))

	h.awaitCulprit(problem.GroupsLimited)
	waitFor(t, snoops)
	waitFor(t, func() bool {
		flood()
		groups, err := h.Command(t.Context(), bridge, "mdb").Output()
		require.NoError(t, err)
		return strings.Contains(string(groups), group.IP.String()) && snoops()
	})
	stream, err := sender.DialContext(t.Context(), "udp", group.String())
	require.NoError(t, err)
	defer stream.Close()
	_, err = stream.Write([]byte("hello"))
	require.NoError(t, err)
	require.NoError(t, member.SetDeadline(time.Now().Add(waitAtMost)))
	_, err = member.Read(make([]byte, 16))
	require.NoError(t, err)
}
