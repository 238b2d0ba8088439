package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// layout describes the devices of the host by name, type and MTU. It omits the tunnels, which only a running
// daemon can create.
func (h *host) layout() (list []string) {
	require.NoError(h.t, h.Do(func() error {
		links, err := netlink.LinkList()
		for _, l := range links {
			if l.Type() != "vxlan" {
				list = append(list, fmt.Sprint(l.Attrs().Name, " ", l.Type(), " ", l.Attrs().MTU))
			}
		}
		return err
	}))
	slices.Sort(list)
	return list
}

// testLateFailure changes the mode with a start that fails after it has converted the devices.
func testLateFailure(t *testing.T, from, to string) {
	h := newHost(t)
	h.args = append(h.args, "--ipalloc-init", "consensus=1")
	daemon := h.start("--mode", from, "--mtu", "1400")
	a, b := h.container("a"), h.container("b")
	h.attach(api.AttachRequest{NetNS: a.Path()})
	h.attach(api.AttachRequest{NetNS: b.Path()})
	end(t, daemon, syscall.SIGTERM)
	before := h.layout()

	h.holdPort("127.0.0.1:5353")
	out, err := h.command("--mode", to, "--mtu", "1300", "--no-dns=false", "--dns-listen-address", "127.0.0.1:5353").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "listen for DNS queries")
	require.NotContains(t, string(out), "restore mode")
	require.Equal(t, before, h.layout())

	h.start()
	if from != "bridge" { // a daemon adds VXLAN devices to that mode if it can
		require.Equal(t, from, h.report().Bridge.Mode)
	}
	require.Equal(t, 1400, h.report().Bridge.MTU)
	labtest.NewStream(t, a, b, addresses(t, b, "ethwe")[0].Addr()).GoOn()
}

func TestFailedModeChange(t *testing.T) {
	t.Parallel()
	labtest.RequireTAP(t)
	t.Run("to VXLAN", func(t *testing.T) { testLateFailure(t, "bridge", "bridged_vxlan") })
	t.Run("from VXLAN", func(t *testing.T) { testLateFailure(t, "bridged_vxlan", "bridge") })
}

func TestKernelFailedModeChange(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	for _, change := range [][2]string{
		{"bridge", "bridged_fastdp"},
		{"bridged_fastdp", "bridge"},
		{"bridged_fastdp", "fastdp"},
		{"fastdp", "bridged_fastdp"},
	} {
		t.Run(change[0]+" to "+change[1], func(t *testing.T) { testLateFailure(t, change[0], change[1]) })
	}
}

// leaveHalfADatapath leaves the devices and the record of a change to mode bridged_fastdp that has failed halfway.
func (h *weaveHost) leaveHalfADatapath() {
	require.NoError(h.t, h.Do(func() error {
		_, err := device.EnsurePair(device.Pair{Bridge: "weave", Inner: "vethwe-bridge", Outer: "vethwe-datapath", Owner: "weave"})
		return err
	}))

	const wiring = `{"Mode": "bridged_fastdp", "Made": [
		{"Kind": "veth pair", "Name": "vethwe-datapath"}, {"Kind": "datapath", "Name": "datapath"}]}`
	db, err := bolt.Open(filepath.Join(h.dir, "db-weaver.db"), 0o600, nil)
	require.NoError(h.t, err)
	defer db.Close()
	require.NoError(h.t, db.Update(func(tx *bolt.Tx) error { return tx.Bucket([]byte("meta")).Put([]byte("wiring"), []byte(wiring)) }))
}

// TestUnfinishedModeChange checks that a host refuses a mode that its kernel lacks, and that it recovers from the
// leftovers of that mode. On a kernel with Open vSwitch, the daemon completes the change instead.
func TestUnfinishedModeChange(t *testing.T) {
	t.Parallel()
	m, h := newWeavePair(t, "")
	m.step("to Overweave", h, h.replaceWeaveNet)

	m.step("restart", h, func() {
		end(t, h.daemon, syscall.SIGTERM)
		if lab.Missing(lab.OpenVSwitch) != nil {
			before := h.layout()
			h.fails("no Open vSwitch", "--mode", "bridged_fastdp", "--mtu", "1376")
			h.fails("no Open vSwitch", "--mode", "fastdp")
			require.Equal(t, before, h.layout())
		}

		h.leaveHalfADatapath()
		h.daemon = h.start(h.peers...)
		h.report()
	})

	m.step("back to Weave Net", h, func() {
		h.args = append(h.args, "--mode", "bridge")
		end(t, h.daemon, syscall.SIGTERM)
		h.daemon = h.start()
		h.report()
		end(t, h.daemon, syscall.SIGTERM)

		h.leaveHalfADatapath()
		out, err := h.downgradeCommand().CombinedOutput()
		require.NoError(t, err, string(out))
		require.NotContains(t, h.devices(), "vethwe-datapath")
		h.runWeaveNet()
	})
}

// TestVXLANAfterMigration takes the guide's step after the last host, for a kernel without Open vSwitch.
func TestVXLANAfterMigration(t *testing.T) {
	t.Parallel()
	labtest.RequireTAP(t)
	m, _ := newWeavePair(t, "")
	for _, h := range m.hosts {
		h.replaceWeaveNet()
	}

	for _, h := range m.hosts {
		h.report()
		end(t, h.daemon, syscall.SIGTERM)
		h.daemon = h.start(append([]string{"--mode=bridged_vxlan", "--mtu=1376"}, h.peers...)...)
		require.Equal(t, "bridged_vxlan", h.report().Bridge.Mode)
	}

	m.hosts[0].awaitOverlay("fastdp2")
	m.sendDatagrams(m.hosts[0], m.hosts[1])
	m.streams[0].GoOn()
}
