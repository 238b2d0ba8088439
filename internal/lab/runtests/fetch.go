package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

// packages lists the programs for tests and benchmarks. kmod loads the guest kernel's modules.
var packages = []string{"qemu-system-x86", "openvswitch-switch", "kmod", "nftables"}

// browserPackages are the packages with the browser that opens the topology page. Some systems derived from Debian do not have them.
var browserPackages = []string{lab.Browser, "fonts-dejavu-core"}

// noBrowser is an empty marker file in the toolbox. It records that this system does not offer
// browserPackages.
const noBrowser = "no-browser"

// tshark decodes IPFIX for tests. It has a directory of its own in the toolbox, so that adding it does not
// replace the files of running guests.
var tshark = debian.Packages{Whole: []string{"tshark"}, Programs: []string{"usr/bin/tshark"}}

// curl is the SOCKS5 client of the tests.
var curl = debian.Packages{Whole: []string{"curl"}, Programs: []string{"usr/bin/curl"}}

// ping is used by the tutorial, whose commands a test runs.
var ping = debian.Packages{Whole: []string{"iputils-ping"}, Programs: []string{"usr/bin/ping"}}

// unbound is a DNS cache that tests run inside workloads.
var unbound = debian.Packages{Whole: []string{"unbound"}, Programs: []string{"usr/sbin/unbound"}}

// hostLocal is the IPAM plugin to which the CNI plugin delegates in tests.
var hostLocal = debian.Packages{Bare: []string{"containernetworking-plugins"}, Programs: []string{"usr/lib/cni/host-local"}}

// bandwidth is a plugin that follows the CNI plugin in tests.
var bandwidth = debian.Packages{Bare: []string{"containernetworking-plugins"}, Programs: []string{"usr/lib/cni/bandwidth"}}

// busybox is the user space of lab.BusyboxVM.
var busybox = debian.Packages{Bare: []string{"busybox-static", "udhcpc"}}

// fetch downloads the missing programs to the toolbox.
func fetch(ctx context.Context) error {
	if err := lab.Fetch(ctx, "lab", complete, downloadToolbox); err != nil {
		return err
	}
	return errors.Join(
		fetchStockKernel(ctx),
		lab.Fetch(ctx, "lab/tshark", func() bool { return !lacks("tshark") }, tshark.Download),
		lab.Fetch(ctx, "lab/curl", func() bool { return !lacks("curl") }, curl.Download),
		lab.Fetch(ctx, "lab/ping", func() bool { return !lacks("ping") }, ping.Download),
		lab.Fetch(ctx, "lab/unbound", func() bool { return !lacks("unbound") }, unbound.Download),
		lab.Fetch(ctx, "lab/host-local", func() bool { return !lacks("host-local") }, hostLocal.Download),
		lab.Fetch(ctx, "lab/bandwidth", func() bool { return !lacks("bandwidth") }, bandwidth.Download),
		lab.Fetch(ctx, "lab/busybox", nil, busybox.Download),
		lab.Fetch(ctx, "lab/oldnft", nil, oldNFT.Download),
		lab.Fetch(ctx, "lab/resolved", nil, debian.DownloadResolved),
		lab.Fetch(ctx, "lab/firewalls", nil, downloadFirewalls))
}

func lacks(program string) bool {
	_, err := lab.FindTool(program)
	return err != nil
}

// complete reports whether all programs for tests are available.
func complete() bool {
	if slices.ContainsFunc([]string{"qemu-system-x86_64", "depmod", "ovs-dpctl", "ovs-vswitchd", "ovs-vsctl", "nft"}, lacks) {
		return false
	}
	mark, err := lab.Cache("lab", noBrowser)
	return !lacks(lab.Browser) || err == nil && lab.Exists(mark)
}

// downloadToolbox downloads the packages.
func downloadToolbox(ctx context.Context, scratch string) (string, error) {
	source, err := debian.Open(ctx, scratch, "")
	if err != nil {
		return "", err
	}
	set, err := source.Resolve(ctx, slices.Concat(packages, browserPackages), nil)
	without := err != nil
	if without {
		if set, err = source.Resolve(ctx, packages, nil); err != nil {
			return "", err
		}
		fmt.Println("this system has no package", lab.Browser, "- tests of the topology page are skipped")
	}
	dir, err := set.Unpack(ctx, callable)
	if err != nil {
		return "", err
	}
	if without {
		err = os.WriteFile(filepath.Join(dir, noBrowser), nil, 0o644)
	}
	return dir, err
}

// callable lists the unpacked programs that get a wrapper script.
var callable = []string{"usr/*bin/qemu-system-*", "usr/*bin/ovs*", "usr/lib/openvswitch-switch/ovs*", "usr/*bin/modprobe", "usr/*bin/depmod", "usr/*bin/nft", "usr/lib/chromium/" + lab.Browser}
