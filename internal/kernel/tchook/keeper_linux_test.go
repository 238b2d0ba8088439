package tchook

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func (r *rig) addEarlierFilters() {
	for _, hook := range []string{"ingress", "egress"} {
		r.tc("filter add dev port " + hook + " priority 1 bpf direct-action bytecode 1,6_0_0_0")
	}
}

func TestFiltersAreTheDefault(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	r.expect(open, "at first")
	require.False(t, r.protect())
	r.expect(protected, "with filters")
	programs, filters := r.roles(Ingress(r.port.Index))
	require.Empty(t, programs)
	require.Equal(t, []Role{Checks, Seal}, filters)
	require.Equal(t, map[string]bool{"port": true}, Sealed([]string{"port", "peer", "missing"}))
	_, err := device.Lookup(Sentinel("bridge"))
	require.ErrorIs(t, err, device.ErrNoDevice)

	_, err = r.keeper.SetSeal(r.port, nil, nil)
	require.NoError(t, err)
	r.expect(checked, "without the seal")
	require.True(t, r.keeper.Has(r.port.Index))
	_, err = r.keeper.SetChecks(r.port, nil, nil)
	require.NoError(t, err)
	r.expect(open, "at last")
	require.False(t, r.keeper.Has(r.port.Index))
	require.NotContains(t, r.tc("qdisc show dev port"), "clsact")
}

// The kernel lists a long filter only to a socket that has shown a large buffer.
func TestLongFiltersCanBeListed(t *testing.T) {
	r := newRig(t, Anywhere)
	c, err := dial()
	require.NoError(t, err)
	defer c.Close()
	const shortFilter = 440 // fits the default datagram of a dump, which has 3,776 bytes
	for _, length := range []int{shortFilter, longestFilter} {
		padding := slices.Repeat([]bpf.Instruction{bpf.LoadConstant{}}, length-len(testChecks)-1)
		checks, err := checksCode(append(padding, testChecks...))
		require.NoError(t, err)
		require.NoError(t, checks.writeFilter(c, Ingress(r.port.Index)))

		_, err = nlmsg.Request(c, unix.RTM_GETTFILTER, netlink.Dump, tcmsg(r.port.Index, 0, ingressParent, 0))
		require.Equal(t, length == shortFilter, err == nil, "a plain dump of %d instructions: %v", length, err)
		filters, err := Filters(c, Ingress(r.port.Index))
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(filters, checks.runsIn))
	}
}

func TestLongChecksPreferTCX(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	long := append(slices.Repeat([]bpf.Instruction{bpf.LoadConstant{}}, longestFilter), deny(denied, sealed)...)
	_, err := r.keeper.SetChecks(r.port, long, testChecks)
	require.NoError(t, err)
	_, err = r.keeper.SetSeal(r.port, testSeal(), testSeal())
	require.NoError(t, err)
	r.expect(protected, "with long checks")
	programs, filters := r.roles(Ingress(r.port.Index))
	require.Equal(t, []Role{Checks}, programs)
	require.Equal(t, []Role{Seal}, filters)
}

func TestClampFollowsProtection(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	apply := func() (programs, filters []Role) {
		r.restart()
		_, err := r.keeper.SetClamp(r.port, asm.Instructions{asm.Mov.Imm(asm.R0, next), asm.Return()})
		require.NoError(t, err)
		r.protect()
		r.expect(protected, "with a clamp")
		return r.roles(Ingress(r.port.Index))
	}
	programs, filters := apply()
	require.Empty(t, programs)
	require.Equal(t, []Role{Checks, Seal, Clamp}, filters)

	r.acceptAll(link.Head())
	for range 2 {
		programs, filters = apply()
		require.Equal(t, []Role{Checks, Seal, Clamp, Foreign}, programs)
		require.Empty(t, filters)
	}
}

func TestProtectionRunsFirst(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	r.protect()
	for _, position := range []link.Anchor{link.Tail(), link.Head()} {
		require.Empty(t, r.keeper.poll())
		r.acceptAll(position)
		r.expect(open, "behind another program")
		require.Contains(t, r.keeper.poll(), "port")
		require.True(t, r.protect())
		r.expect(protected, "after the repair")
		require.NotEmpty(t, r.keeper.poll(), "a change of the tcx programs is verified once")
		require.False(t, r.protect())
	}
	programs, filters := r.roles(Egress(r.port.Index))
	require.Equal(t, []Role{Checks, Seal, Foreign, Foreign}, programs)
	require.Empty(t, filters)

	before, err := Programs(Ingress(r.port.Index))
	require.NoError(t, err)
	r.restart()
	r.protect()
	after, err := Programs(Ingress(r.port.Index))
	require.NoError(t, err)
	require.Equal(t, before, after, "a restart adopts the programs")

	_, err = r.keeper.SetChecks(r.port, deny(allowed), deny(allowed))
	require.NoError(t, err)
	r.expect([]byte{denied, sealed}, "with other checks")
	programs, _ = r.roles(Ingress(r.port.Index))
	require.Equal(t, []Role{Checks, Seal, Foreign, Foreign}, programs)
}

// Watch notices an earlier filter, a deleted qdisc and a deleted sentinel at once.
func TestWatch(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	r.protect()
	ctx, cancel := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	changed := make(chan struct{}, 1)
	watcher.Go(func() {
		_ = r.keeper.Watch(ctx, func(string) {
			select {
			case changed <- struct{}{}:
			default:
			}
		})
	})
	<-changed // Watch has subscribed
	for i, damage := range []func(){
		func() { r.tc("qdisc del dev port clsact") },
		r.addEarlierFilters,
		func() { require.NoError(t, device.RemovePair(Sentinel("bridge"))) },
	} {
		r.protect()
		damage()
		r.expect(open, "after the damage")
		for !r.protect() {
			select {
			case <-changed:
			case <-time.After(time.Minute):
				t.Fatalf("damage %d was not noticed", i)
			}
		}
		r.keeper.invalidateAll() // the repair may have seen only the first of several notifications
		r.protect()
		r.expect(protected, "after the repair")
	}
}

func TestOwnFiltersAreNotVerifiedAgain(t *testing.T) {
	r := newRig(t, Anywhere)
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_TC}})
	require.NoError(t, err)
	defer w.Close()

	// The kernel queues its notifications before it answers a request.
	outdated := func() []string {
		b, err := w.Receive(t.Context())
		require.NoError(t, err)
		return append(r.keeper.notified(b), r.keeper.poll()...)
	}
	set := func(k *Keeper, ingress, egress []bpf.Instruction) (repaired bool) {
		repaired, err := k.SetChecks(r.port, ingress, egress)
		require.NoError(t, err)
		return repaired
	}

	set(r.keeper, testChecks, deny(denied))
	require.Empty(t, outdated())
	require.True(t, r.keeper.HasChecks(r.port))

	t.Log("another writer uses our signature, and even our program for the other hook")
	set(NewKeeper("bridge"), deny(denied), deny(denied))
	require.Equal(t, []string{"port"}, outdated())
	require.True(t, set(r.keeper, testChecks, deny(denied)))
	require.Empty(t, outdated())
}

// An ingress qdisc has no egress hook, and cannot be added beside the clsact qdisc.
func TestIngressQdisc(t *testing.T) {
	for name, placement := range map[string]Placement{"before": Anywhere, "after": PreferTCX} {
		t.Run(name, func(t *testing.T) {
			r := newTCXRig(t, placement)
			if r == nil {
				return
			}
			if placement == PreferTCX {
				r.protect()
			}
			r.tc("qdisc add dev port ingress")
			r.protect()
			r.expect(protected, "beside the qdisc")
			r.tc("filter add dev port ingress priority 1 bpf direct-action bytecode 1,6_0_0_0")
			r.restart()
			r.protect()
			r.expect(protected, "beside the qdisc's filter")
			require.Contains(t, r.tc("qdisc show dev port"), "qdisc ingress")
		})
	}
}

func TestFiltersMakeRoomForIngressQdisc(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	r.protect()

	r.restart()
	r.port.Placement = PreferTCX
	r.protect()
	r.tc("qdisc add dev port ingress")
	r.expect(protected, "beside the qdisc")
}

func TestSealTakesTheChecksAlong(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	r.protect()
	only := r.port
	only.Placement = OnlyTCX
	_, err := r.keeper.SetSeal(only, testSeal(), testSeal())
	require.NoError(t, err)
	r.expect(protected, "in tcx")
	require.NotContains(t, r.tc("qdisc show dev port"), "clsact")
	require.Empty(t, Sealed([]string{"port"}))
	r.protect()
	require.NotEmpty(t, Sealed([]string{"port"}))
}

// Remove does not detach a seal. It deletes the sentinel, which the next run creates again.
func TestRemoveTurnsProgramsOff(t *testing.T) {
	r := newTCXRig(t, PreferTCX)
	if r == nil {
		return
	}
	r.protect()
	r.expect(protected, "at first")

	require.NoError(t, Remove("bridge"))
	r.expect(open, "without the sentinel")

	r.restart()
	r.protect()
	r.expect(protected, "in the next run")
	programs, filters := r.roles(Ingress(r.port.Index))
	require.Equal(t, []Role{Checks, Seal}, programs)
	require.Empty(t, filters)
}

// withoutBPF runs f on a thread that lacks the capabilities for eBPF, like a daemon in a user namespace.
func withoutBPF(t *testing.T, f func()) {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		data := [2]unix.CapUserData{{Effective: 1 << unix.CAP_NET_ADMIN, Permitted: 1 << unix.CAP_NET_ADMIN}}
		err := unix.Capset(&header, &data[0])
		if err == nil {
			f()
		}
		done <- err
	}()
	require.NoError(t, <-done)
}

func TestWithoutTCX(t *testing.T) {
	if !labtest.RequireKernel(t, lab.EBPF) {
		return
	}
	r := newRig(t, OnlyTCX)
	set := func() (err error) {
		r.restart()
		withoutBPF(t, func() { _, err = r.keeper.SetChecks(r.port, testChecks, testChecks) })
		require.Equal(t, err, r.keeper.Gaps())
		return err
	}
	require.ErrorIs(t, set(), errors.ErrUnsupported)
	require.NotContains(t, r.tc("qdisc show dev port"), "clsact")

	r.port.Placement = PreferTCX
	require.NoError(t, set())
	r.expect(checked, "with filters")

	r.addEarlierFilters()
	require.ErrorIs(t, set(), ErrPreceded)
	require.ErrorContains(t, r.keeper.Gaps(), "port port: ")

	r.tc("qdisc del dev port clsact")
	r.tc("qdisc add dev port ingress")
	require.ErrorContains(t, set(), "ingress qdisc")
	require.Equal(t, checked, r.arriving(r.sockets[1], r.sockets[0]), "the ingress hook has its filter")
}

func TestLongChecks(t *testing.T) {
	r := newTCXRig(t, Anywhere)
	if r == nil {
		return
	}
	long := slices.Concat(slices.Repeat([]bpf.Instruction{bpf.TXA{}}, unix.BPF_MAXINSNS), testChecks)
	_, err := r.keeper.SetChecks(r.port, long, long)
	require.NoError(t, err)
	r.expect(checked, "in tcx")
}

func TestVanishedPort(t *testing.T) {
	labtest.Require(t)
	k := NewKeeper("bridge")
	_, err := k.SetChecks(Port{Name: "gone", Index: 1 << 30}, testChecks, nil)
	require.NoError(t, err)
	require.False(t, k.Has(1<<30))
}
