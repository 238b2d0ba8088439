package labtest

import (
	"net"
	"net/netip"
	"testing"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/tapguest"
)

// TAPGuest simulates a hypervisor until the test finishes. It opens a TAP device on a host, or in
// this process's namespace if host is nil, and copies frames between that device and the interface
// eth0 of a new namespace. It returns the new namespace, which represents the virtual machine.
func TAPGuest(t testing.TB, host *lab.Namespace, tap string, mac net.HardwareAddr, addrs ...netip.Prefix) *lab.Namespace {
	t.Helper()
	RequireTAP(t)
	guest, err := New(t).Host("guest")
	if err != nil {
		t.Fatal(err)
	}
	var link device.Link
	lookup := func() (err error) {
		link, err = device.Lookup(tap)
		return err
	}
	if host == nil {
		err = lookup()
	} else {
		err = host.Do(lookup)
	}
	check := func(err error) {
		if err != nil {
			t.Fatalf("start a guest on %s: %v", tap, err)
		}
	}
	check(err)
	vm, err := tapguest.New(guest.Namespace, "eth0", mac)
	check(err)
	t.Cleanup(func() { _ = vm.Close() })
	outside, err := tapguest.Open(host, tap)
	check(err)
	vm.Plug(outside)
	check(vm.Configure(link.MTU, addrs...))
	return guest.Namespace
}
