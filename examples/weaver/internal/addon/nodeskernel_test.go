//go:build kubernetes

package addon_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var guestWeaver = flag.String("guest-weaver", "", "the weaver command for a rig in a guest kernel; the test sets it")

// newKernelRig returns a rig on a kernel with the features. It returns nil if the test has run in a
// guest kernel instead.
func newKernelRig(t *testing.T, features ...lab.Feature) *rig {
	if lab.InGuest() {
		// A guest's temporary directory is below /run, which the machines replace.
		t.Setenv("TMPDIR", "/dev/shm")
	} else if lab.Missing(features...) != nil {
		// Linking in the guest would take minutes. The guest's test inherits our flags.
		require.NoError(t, flag.Set("guest-weaver", buildWeaver(t, labtest.TempDir(t))))
	}

	if !labtest.RequireKernel(t, features...) {
		return nil
	}
	return newRig(t)
}

// TestNodesWithOpenVSwitchAndESP runs the add-on on the data path that stock kernels get, with a
// policy, and restarts it under an open connection.
func TestNodesWithOpenVSwitchAndESP(t *testing.T) {
	r := newKernelRig(t, lab.OpenVSwitch, lab.ESP, lab.NFTables, lab.BridgeNetfilter)
	if r == nil {
		return
	}

	c := r.cluster()
	a, b := c.node("a", 1), c.node("b", 2)
	r.await(a.start(withPassword), b.start(withPassword))
	db, web, other := a.pod("db"), b.pod("web"), b.pod("other")
	other.reaches(db.addr)

	c.apply(onlyWebReachesDB)
	check := func() {
		t.Helper()
		r.until("a uses the encrypted kernel path", a.usesOpenVSwitchAndESP)
		r.until("b uses the encrypted kernel path", b.usesOpenVSwitchAndESP)
		other.blocked(db.addr)
		web.reaches(db.addr)
		r.until("the LAN carries the pings as ESP", func() error { return r.pingsAsESP(web, db) })
	}
	check()

	stream := labtest.NewStream(t, web.Namespace, db.Namespace, db.addr)
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		// Without daemons, only the kernel can forward, encrypt and filter.
		a.stop(signal)
		b.stop(signal)
		stream.GoOn()
		require.NoError(t, r.pingsAsESP(web, db))
		require.Error(t, other.ping(db.addr))

		r.await(a.start(withPassword), b.start(withPassword))
		check()
		stream.GoOn()
	}

	// The restarted add-ons still follow the policies.
	c.kubectl(onlyWebReachesDB, "delete", "-f", "-")
	other.reaches(db.addr)
}

// usesOpenVSwitchAndESP returns nil if the add-on reports that data path for its only connection.
func (m *machine) usesOpenVSwitchAndESP() error {
	report, err := api.NewClient(m.path("lib/weave/weaver.sock")).Report(m.rig.t.Context())
	require.NoError(m.rig.t, err)
	require.EqualValues(m.rig.t, "bridged_fastdp", report.Bridge.Mode)

	for _, conn := range report.Router.Connections {
		if conn.State == "established" && conn.Link.Overlay == "fastdp2" && conn.Link.Encrypted {
			return nil
		}
	}
	return fmt.Errorf("connections: %+v", report.Router.Connections)
}

// pingsAsESP returns nil if an echo request and its reply cross the LAN as ESP packets. The test
// fails if their payload is readable there.
func (r *rig) pingsAsESP(from, to *pod) error {
	// No other packets are as long as these, which grow by less than maxOverhead in the tunnel.
	const payload, maxOverhead = 800, 150
	pattern := []byte("overweave marker")

	var fd int
	require.NoError(r.t, r.segment.Do(func() (err error) {
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all))
		return err
	}))
	defer unix.Close(fd)
	require.NoError(r.t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20))

	ping := from.Command(r.t.Context(), r.ping, "-c1", "-w30", "-s", fmt.Sprint(payload), "-p", hex.EncodeToString(pattern), to.addr.String())
	if out, err := ping.CombinedOutput(); err != nil {
		return fmt.Errorf("ping: %w: %s", err, out)
	}

	const protocolAt, sourceAt = 9, 12 // in an IPv4 header
	senders := map[[4]byte]bool{}
	for buf := make([]byte, 1<<16); ; {
		n, err := unix.Read(fd, buf)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		require.NoError(r.t, err)
		require.False(r.t, bytes.Contains(buf[:n], pattern), "the payload is readable on the LAN")

		if n > payload && n < payload+maxOverhead && buf[0]>>4 == 4 && buf[protocolAt] == unix.IPPROTO_ESP {
			senders[[4]byte(buf[sourceAt:])] = true
		}
	}

	if !senders[from.machine.addr.As4()] || !senders[to.machine.addr.As4()] {
		return fmt.Errorf("ESP packets of the ping's size came only from %v", senders)
	}
	return nil
}
