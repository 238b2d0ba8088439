//go:build soak

package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// emptyDomain is a guest without a disk, which has places for its name, device and MAC address.
const emptyDomain = `<domain type='qemu'>
  <name>%s</name>
  <memory unit='MiB'>16</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
    <interface type='ethernet'>
      <target dev='%s' managed='no'/>
      <mac address='%s'/>
      <model type='virtio'/>
      <rom enabled='no'/>
    </interface>
  </devices>
</domain>`

// announcingHook shows libvirt's progress on the console, where the test sees it even without a network.
const announcingHook = "#!/bin/sh\necho \"libvirt: $1 $2\" > /dev/console\n"

// endlessWait keeps a server from ever reaching network-online.target without an uplink.
const endlessWait = "[Service]\nExecStart=\nExecStart=/usr/lib/systemd/systemd-networkd-wait-online --timeout=0\n"

// lateResolver is ordered like a dnsmasq that listens on one of libvirt's bridges.
const lateResolver = `[Unit]
Wants=nss-lookup.target
Before=nss-lookup.target
After=libvirtd.service
[Service]
ExecStart=sleep infinity
[Install]
WantedBy=multi-user.target
`

// addResolver installs a unit that must not form an ordering cycle with our unit. To break a cycle, systemd omits a unit at boot.
func (s *stockServer) addResolver() {
	s.write("/etc/systemd/system/resolver.service", strings.NewReader(lateResolver))
	s.sh("systemctl enable resolver")
}

// addGuest follows the guide for libvirt, and starts a guest that also starts at each boot.
func (s *stockServer) addGuest(name, flags string) {
	t := s.t
	printed := s.harmless(fmt.Sprintf("weaver attach --tap --network shop --name %s --default-route %s %[1]s", name, flags))
	field := func(label string) string { return regexp.MustCompile(label + ` +(\S+)`).FindStringSubmatch(printed)[1] }

	s.write("domain.xml", strings.NewReader(fmt.Sprintf(emptyDomain, name, field("Device"), field("MAC"))))
	s.write("/etc/libvirt/hooks/qemu.d/weaver", strings.NewReader(libvirtHook(t)))
	s.write("/etc/libvirt/hooks/qemu.d/zz-announce", strings.NewReader(announcingHook))
	s.sh("systemctl restart libvirtd; virsh define domain.xml; virsh autostart " + name)

	// The guest has no system that could shut down.
	s.sh("echo ON_SHUTDOWN=suspend >> /etc/default/libvirt-guests")

	out, err := s.try("virsh start "+name, nil)
	require.Error(t, err, "AppArmor does not confine libvirtd")
	require.Contains(t, out, "weaver: Permission denied")

	s.sh(fromManual(t, hypervisorGuide, "(?s)```sh\n([^`]*apparmor_parser.*?)```"))
	s.harmless("virsh start " + name)
	s.requireGuest(name)
}

// requireGuest checks that a guest runs, and has opened its device.
func (s *stockServer) requireGuest(name string) {
	s.t.Helper()
	require.Equal(s.t, "running", s.sh("virsh domstate "+name))

	device := s.sh("virsh domiflist " + name + " | grep -o 'vethwepl[a-z0-9]*'")
	require.Regexp(s.t, `LOWER_UP.* master `, s.sh("ip link show "+device))
}

// rebootOffline reboots a server without its uplink, and restores the uplink once a guest has started.
func (s *stockServer) rebootOffline(guest string) {
	started := "libvirt: " + guest + " started"
	before := strings.Count(s.Console(), started)
	s.write("/etc/systemd/system/systemd-networkd-wait-online.service.d/99-endless.conf", strings.NewReader(endlessWait))

	s.beginReboot()
	s.onRouter("ip link set " + s.Name + " down")
	require.Eventually(s.t, func() bool { return strings.Count(s.Console(), started) > before }, serverTimeout, time.Second)

	s.onRouter("ip link set " + s.Name + " up")
	s.awaitBoot()
	s.useUplink()
}
