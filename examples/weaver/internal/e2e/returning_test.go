package e2e

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// hostsAroundHub returns a hub with a running daemon, and hosts that each have a link to the hub and
// connect to it. The daemons expose their hosts.
func hostsAroundHub(t *testing.T, nicknames ...string) (hub *host, hosts []*host) {
	l := labtest.New(t)
	hub = addHost(t, l, "0.0.0.0")
	for i, nickname := range nicknames {
		near, far := netip.AddrFrom4([4]byte{10, 0, byte(i), 1}), netip.AddrFrom4([4]byte{10, 0, byte(i), 2})
		h := addHost(t, l, far.String())
		_, err := l.Link(hub.Host, h.Host, lab.LinkConfig{A: netip.PrefixFrom(near, 24), B: netip.PrefixFrom(far, 24)})
		require.NoError(t, err)
		h.args = append(h.args, "--nickname", nickname, "--expose", "--ipalloc-init", "observer", near.String())
		hosts = append(hosts, h)
	}
	hub.start("--name", "0a:00:00:00:00:01", "--nickname", "hub", "--expose", "--ipalloc-init", "consensus=1")
	return hub, hosts
}

// ownAddress waits until the host has one address on the overlay, and returns it.
func (h *host) ownAddress() (addr netip.Prefix) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		r, err := h.client().Report(h.t.Context())
		if err != nil || len(r.Bridge.Addresses) != 1 {
			return false
		}
		addr = r.Bridge.Addresses[0]
		return true
	})
	return addr
}

const bootIDFile = "/proc/sys/kernel/random/boot_id"

// powerOff kills the daemon and removes the devices that would not survive a reboot. The files stay.
// The next daemon sees a new boot ID.
func (h *host) powerOff(daemon *lab.Cmd, attached ...api.Attachment) {
	h.t.Helper()
	end(h.t, daemon, syscall.SIGKILL)
	require.NoError(h.t, h.Do(func() error {
		bridge, err := netlink.LinkByName("weave")
		if err != nil {
			return err
		}
		for _, att := range attached {
			err = errors.Join(err, device.RemovePair(att.Port))
		}
		return errors.Join(err, netlink.LinkDel(bridge))
	}))
	h.replaceFile(bootIDFile, rand.Text())
}

// recordAddresses returns a function that lists the addresses that the host has had since this call.
func (h *host) recordAddresses() func() []string {
	h.t.Helper()
	updates, done := make(chan netlink.AddrUpdate, 256), make(chan struct{})
	require.NoError(h.t, h.Do(func() error { return netlink.AddrSubscribe(updates, done) }))
	h.t.Cleanup(func() { close(done) })
	var list []string
	return func() []string {
		for len(updates) > 0 {
			u := <-updates
			list = append(list, u.LinkAddress.String())
		}
		return list
	}
}

// reuse takes over the address space of a host that is down, as the Kubernetes add-on does for a
// deleted node, and gives each of the addresses to a new container.
func (h *host) reuse(nickname string, addrs ...netip.Prefix) {
	h.t.Helper()
	waitFor(h.t, func() bool { _, err := h.client().TakeOver(h.t.Context(), nickname); return err == nil })
	for i, addr := range addrs {
		id := fmt.Sprint("successor", i)
		h.attach(api.AttachRequest{NetNS: h.container(id).Path(), ID: id, Addresses: []netip.Prefix{addr}})
	}
}

// TestReturningNode powers a node off, reuses its addresses elsewhere, and boots it again with its
// disk. Neither the host nor a restarted container may use a reused address, even for a moment.
func TestReturningNode(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hub, hosts := hostsAroundHub(t, "node")
	node := hosts[0]
	daemon := node.start()
	gateway, web, db := node.ownAddress(), node.container("web"), node.container("db")
	reused, kept := node.attach(api.AttachRequest{NetNS: web.Path(), ID: "web"}), node.attach(api.AttachRequest{NetNS: db.Path(), ID: "db"})
	node.powerOff(daemon, reused, kept)
	hub.reuse("node", gateway, reused.Addresses[0])

	history := node.recordAddresses()
	daemon = node.start()
	seen, err := os.ReadFile(fmt.Sprintf("/proc/%d/root%s", daemon.Process.Pid, bootIDFile))
	require.NoError(t, err)
	shared, err := os.ReadFile(bootIDFile)
	require.NoError(t, err)
	require.NotEqual(t, string(shared), string(seen), "the daemon must see a new boot")

	again := node.attach(api.AttachRequest{NetNS: web.Path(), ID: "web", DefaultRoute: true})
	require.Len(t, again.Addresses, 1)
	require.NotEqual(t, reused.Addresses, again.Addresses)
	require.Equal(t, node.ownAddress().Addr(), again.Gateway)
	require.Equal(t, kept.Addresses, node.attach(api.AttachRequest{NetNS: db.Path(), ID: "db"}).Addresses)
	waitFor(t, func() bool { return slices.Contains(history(), node.ownAddress().String()) })
	require.NotContains(t, history(), gateway.String())
	waitFor(t, func() bool { return len(node.report().Conflicts)+len(hub.report().Conflicts) == 0 })
}

// TestReturningWithContainers reuses the addresses of a host whose containers keep running, as during
// a partition. The host replaces its own address, and both sides report the container's address.
func TestReturningWithContainers(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hub, hosts := hostsAroundHub(t, "node")
	node := hosts[0]
	daemon := node.start()
	gateway, web := node.ownAddress(), node.container("web")
	att := node.attach(api.AttachRequest{NetNS: web.Path(), ID: "web"})
	end(t, daemon, syscall.SIGKILL)
	hub.reuse("node", gateway, att.Addresses[0])

	node.start()
	waitFor(t, func() bool { return node.ownAddress() != gateway })
	want := fmt.Sprintf("address conflict: %s is claimed by both web on node and successor1 on hub", att.Addresses[0].Addr())
	for _, h := range []*host{hub, node} {
		waitFor(t, func() bool { return strings.Contains(get(t, h.socket(), "/status"), want) })
		require.Contains(t, get(t, h.socket(), "/metrics"), `other_owner="successor1 on hub",owner="web on node"`)
		out, passed := h.checkOutput()
		require.False(t, passed)
		require.Contains(t, out, want)
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()
	seen := errors.New("watch shows the conflict")
	require.ErrorIs(t, node.client().Stream(ctx, "/events?after=0", func(line []byte) error {
		if strings.Contains(string(line), want) {
			return seen
		}
		return nil
	}), seen)

	require.NoError(t, node.client().Detach(t.Context(), api.DetachRequest{ID: "web", Reserve: true})) // as in a restart
	require.NotContains(t, node.attach(api.AttachRequest{NetNS: web.Path(), ID: "web"}).Addresses, att.Addresses[0])
	require.Empty(t, node.report().Conflicts)
}

// useMachineID gives the daemons of the host a machine ID.
func (h *host) useMachineID(id string) { h.replaceFile("/etc/machine-id", id) }

// replaceFile shows the host's next daemons a line of text in place of a system file, in a mount
// namespace of their own. Earlier replacements of other files stay.
func (h *host) replaceFile(path, line string) {
	h.t.Helper()
	for _, program := range []string{"unshare", "mount"} {
		if _, err := exec.LookPath(program); err != nil {
			labtest.Unavailable(h.t, err)
		}
	}
	if _, err := os.Stat(path); err != nil {
		labtest.Unavailable(h.t, err)
	}

	file := filepath.Join(h.dir, filepath.Base(path))
	require.NoError(h.t, os.WriteFile(file, []byte(line+"\n"), 0o600))

	wrapper := file + ".sh"
	if _, err := os.Stat(wrapper); err == nil {
		return // the daemons already start through it
	}
	wrapped := cmp.Or(h.program, weaverPath(h.t))
	script := fmt.Sprintf("#!/bin/sh\nexec unshare -m sh -c 'mount --bind %s %s && exec \"$0\" \"$@\"' %s \"$@\"\n", file, path, wrapped)
	labtest.WriteProgram(h.t, wrapper, []byte(script))
	h.program = wrapper
}

// copyFilesTo copies the files of the host's stopped daemon, as cloning a virtual machine does.
func (h *host) copyFilesTo(clone *host) {
	h.t.Helper()
	for _, name := range []string{"db-weaver.db", "db-ipam.db"} {
		data, err := os.ReadFile(filepath.Join(h.dir, name))
		require.NoError(h.t, err)
		require.NoError(h.t, os.WriteFile(filepath.Join(clone.dir, name), data, 0o600))
	}
}

// TestClonedMachine starts a daemon with a copy of the files of a running peer. The clone must become a
// new peer with addresses of its own, and the original must not be disturbed.
func TestClonedMachine(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, cloneID := range map[string]string{"new machine ID": "2222", "same machine ID": "1111"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hub, hosts := hostsAroundHub(t, "original", "clone")
			original, clone := hosts[0], hosts[1]
			original.useMachineID("1111")
			clone.useMachineID(cloneID)
			daemon := original.start()
			gateway := original.ownAddress()
			web := original.attach(api.AttachRequest{NetNS: original.container("web").Path(), ID: "web"})
			end(t, daemon, syscall.SIGTERM)
			original.copyFilesTo(clone)
			original.start()
			waitFor(t, func() bool { return len(original.report().Router.Connections) == 1 })
			before := original.report().Router

			history := clone.recordAddresses()
			daemon = clone.start()
			require.NotEqual(t, gateway, clone.ownAddress())
			renamed := clone.report().Router.Name
			require.NotEqual(t, before.Name, renamed)
			require.NotEqual(t, web.Addresses, clone.attach(api.AttachRequest{NetNS: clone.container("web2").Path(), ID: "web"}).Addresses)
			require.NotContains(t, history(), gateway.String())
			waitFor(t, func() bool { return len(hub.report().Router.Connections) == 2 })
			require.WithinDuration(t, before.Connections[0].Since, original.report().Router.Connections[0].Since, 0)
			require.Equal(t, gateway, original.ownAddress())

			waitFor(t, func() bool { return len(hub.report().Conflicts) == 0 })

			end(t, daemon, syscall.SIGTERM)
			clone.start()
			require.Equal(t, renamed, clone.report().Router.Name)
		})
	}
}

// TestCopyThatCannotRename checks that a copy stops with an explanation if the operator chose its name or
// if it has containers, and that the other hosts report the conflict.
func TestCopyThatCannotRename(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const name = "0a:00:00:00:00:02"
	hub, hosts := hostsAroundHub(t, "original", "clone")
	original, clone := hosts[0], hosts[1]
	daemon := clone.start("--name", name)
	clone.attach(api.AttachRequest{NetNS: clone.container("web").Path()})
	end(t, daemon, syscall.SIGTERM)
	waitFor(t, func() bool { return len(hub.report().Router.Connections) == 0 })
	original.start("--name", name)
	waitFor(t, func() bool { return len(hub.report().Router.Connections) == 1 })

	for says, args := range map[string][]string{"launch it with --name ": {"--name", name}, "stop them, or run 'weaver reset'": nil} {
		out, err := clone.command(args...).CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), says)
	}
	for _, h := range []*host{hub, original} {
		waitFor(t, func() bool {
			return strings.Contains(get(t, h.socket(), "/status"), "peer name conflict: "+name+" is claimed by both original at 10.0.0.2")
		})
	}
}

// TestNewMachineIDOnSameHost checks that a new machine ID alone does not change the peer if the host
// still has its bridge, or if the operator names the peer.
func TestNewMachineIDOnSameHost(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	h.args = append(h.args, "--expose")
	restart := func(id string, args ...string) (*lab.Cmd, peer.Name, netip.Prefix) {
		h.useMachineID(id)
		daemon := h.start(args...)
		return daemon, h.report().Router.Name, h.ownAddress()
	}
	daemon, name, addr := restart("1111")
	end(t, daemon, syscall.SIGTERM)
	daemon, got, _ := restart("2222")
	require.Equal(t, name, got)
	h.powerOff(daemon)
	daemon, _, gotAddr := restart("3333", "--name", name.String())
	require.Equal(t, addr, gotAddr)
	h.powerOff(daemon)
	_, got, _ = restart("3333")
	require.Equal(t, name, got)
}
