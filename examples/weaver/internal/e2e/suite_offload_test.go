package e2e

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/lab"
)

// This file runs a data path with the kernel's ESP offload.

// offloadModule returns the name of the offload's module for the path's underlay.
func (p dataPath) offloadModule() string {
	if p.overIPv6 {
		return "esp6_offload"
	}
	return "esp4_offload"
}

// removeModuleAfterwards unloads a module after the test, because later tests share the guest. Call it before
// creating hosts: the module is in use until the kernel has destroyed their namespaces.
func removeModuleAfterwards(t *testing.T, module string) {
	require.True(t, lab.InGuest(), "the module would affect the whole machine")
	t.Cleanup(func() {
		waitFor(t, func() bool {
			err := unix.DeleteModule(module, unix.O_NONBLOCK)
			return err == nil || errors.Is(err, unix.ENOENT)
		})
	})
}

// loadOffload loads the offload's module. From then on, the offload must be in use after each scenario.
func (c *pathCluster) loadOffload() {
	c.t.Helper()
	require.NoError(c.t, lab.LoadModule(c.t.Context(), c.path.offloadModule()))
	c.offloaded = true
}

// linuxRelease returns the version of the running kernel. Debian's release names before 6.12 have the
// patch level 0.
func linuxRelease(t *testing.T) (major, minor, patch int) {
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	require.NoError(t, err)

	_, err = fmt.Sscanf(string(release), "%d.%d.%d", &major, &minor, &patch)
	require.NoError(t, err)
	return major, minor, patch
}

// offloadDropsGSO reports whether the running kernel has the fault that the self-test must find.
func offloadDropsGSO(t *testing.T) bool {
	major, minor, patch := linuxRelease(t)
	return major == 6 && minor == 12 && patch >= 114 && patch <= 120
}

// vethHasGRO reports whether a veth device can use GRO without an XDP program.
func vethHasGRO(t *testing.T) bool {
	major, minor, _ := linuxRelease(t)
	return major > 5 || minor >= 13
}

// receiveWithGRO makes a host on a switch receive through GRO, as a network card does. A veth skips GRO
// if its other end has TSO. The switch's ports get no GRO, so the watcher still sees the packets as they
// are on the wire: the sender has encrypted them, and the receiver has not decrypted them yet.
func receiveWithGRO(t *testing.T, sw *lab.Switch, h *host) {
	t.Helper()
	if !vethHasGRO(t) {
		return
	}

	withSocket := func(change func(fd int) error) func() error {
		return func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			return change(fd)
		}
	}

	var port int
	at(t, h, "eth0", func(l netlink.Link) error { port = l.Attrs().ParentIndex; return nil })
	require.NoError(t, h.Do(withSocket(func(fd int) error { return ethtool.Enable(fd, "eth0", "rx-gro") })))
	require.NoError(t, sw.Do(withSocket(func(fd int) error {
		device, err := netlink.LinkByIndex(port)
		if err != nil {
			return err
		}

		// Without scatter-gather, the port has no TSO either, and passes on a copy of each packet. The host
		// would otherwise decrypt in place, in pages that it shares with the packets in the watcher's queue.
		name := device.Attrs().Name
		return errors.Join(ethtool.Disable(fd, name, "tx-scatter-gather"), ethtool.Disable(fd, name, "tx-scatter-gather-fraglist"))
	})))
}

// requireOffloadInUse waits until hosts a and b send to each other with the offload, and checks that they
// receive with it. On a faulty kernel, their self-tests must have turned GSO off instead.
func (c *pathCluster) requireOffloadInUse() {
	c.t.Helper()
	c.a.awaitOffloadTo(c.b)
	c.b.awaitOffloadTo(c.a)

	if vethHasGRO(c.t) {
		require.False(c.t, c.inputSeesESP(), "the packets were not decrypted in GRO")
	}
}

func (h *pathHost) awaitOffloadTo(remote *pathHost) {
	h.t.Helper()
	faulty := offloadDropsGSO(h.t)

	var gso string
	var tunnel snapshot.Tunnel
	defer func() {
		if h.t.Failed() {
			h.t.Logf("GSO of host %s: %q; tunnel: %+v; counts: %v", h.nickname, gso, tunnel, h.report().Datapath.Counts)
		}
	}()

	waitFor(h.t, func() bool {
		gso = h.linkTo(remote.member).Offloads["checksums and segmentation"]
		tunnel = h.tunnelTo(remote)
		if faulty {
			return strings.HasPrefix(gso, "off: ")
		}
		return gso == "in use" && tunnel.Offloaded
	})
}

func (h *pathHost) tunnelTo(remote *pathHost) (tunnel snapshot.Tunnel) {
	for _, t := range h.report().Encryption.Tunnels {
		if t.Remote == remote.public {
			tunnel = t
		}
	}
	return tunnel
}

// inputSeesESP sends datagrams from host a to host b, and reports whether ESP packets reach host b's IP stack.
func (c *pathCluster) inputSeesESP() bool {
	c.t.Helper()
	family := unix.AF_INET
	if c.path.overIPv6 {
		family = unix.AF_INET6
	}

	var fd int
	require.NoError(c.t, c.b.Do(func() (err error) {
		fd, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_ESP)
		return err
	}))
	defer unix.Close(fd)

	// The kernel passes on the packets for an unknown association, so only packets of this size count.
	c.awaitHops(c.echoBetween(c.a, c.b), make([]byte, distinctSize), wireESP, c.a, c.b)
	for buf := make([]byte, 2*distinctSize); ; {
		n, err := unix.Read(fd, buf)
		if err != nil {
			require.ErrorIs(c.t, err, unix.EAGAIN)
			return false
		}
		if n > distinctSize && n <= distinctSize+maxHeaders {
			return true
		}
	}
}
