package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// hypervisorGuide is the page with the recipes for hypervisors.
const hypervisorGuide = "docs/guides/hypervisors.md"

// A libvirtHost runs Debian's libvirtd beside a daemon. libvirtd has a root directory of its own
// without cgroups or disks, so it cannot change the machine.
type libvirtHost struct {
	*pathHost
	root   string // the files of the Debian system
	files  string // the parent of this host's etc, run and var
	shared string // the storage of all hosts, which they see as /srv
}

// libvirtTimeout limits each step. It is long because QEMU emulates the guest's CPU.
const libvirtTimeout = 5 * time.Minute

// lenientTC replaces tc. Small kernels lack the leaf qdisc, the classifier and the action with which libvirt
// completes a limit. The root and ingress qdiscs, which compete with our protection, must still succeed.
const lenientTC = `#!/bin/sh
/run/tc "$@" && exit
case "$*" in *" sfq "* | *" fw "* | *" police "*) exit 0 ;; esac
exit 1
`

// libvirtdConf has a place for the host's number, because libvirt refuses to migrate between hosts with the same UUID.
const libvirtdConf = `host_uuid = "11111111-2222-3333-4444-%012d"
listen_tls = 0
listen_tcp = 1
auth_tcp = "none"
auth_unix_rw = "none"
`

// qemuConf runs QEMU without the services that a test has no use for.
const qemuConf = `user = "root"
group = "root"
security_driver = "none"
namespaces = []
cgroup_controllers = []
stdio_handler = "file"
remember_owner = 0
`

// libvirtHook returns the guide's script.
func libvirtHook(t *testing.T) string {
	return fromManual(t, hypervisorGuide, "(?s)```sh\n(#!/bin/sh.*?)```")
}

// startLibvirt installs the guide's hook on a host, and starts libvirtd.
func startLibvirt(t *testing.T, h *pathHost, shared string) *libvirtHost {
	l := &libvirtHost{
		pathHost: h,
		root:     labtest.RequirePath(t, toolbox.Libvirt(), "root"),
		files:    labtest.TempDir(t),
		shared:   shared,
	}

	// libvirt clears the environment of its hooks.
	weaver := fmt.Sprintf("#!/bin/sh\n%s=1 exec /opt/%s \"$@\" --http-addr /mnt/%s\n",
		actVariable, filepath.Base(weaverPath(t)), filepath.Base(h.socket()))

	for name, text := range map[string]string{
		"etc/passwd":                      "root:x:0:0::/:/bin/sh\nlibvirt-qemu:x:0:0::/:/bin/sh\n",
		"etc/group":                       "root:x:0:\nlibvirt-qemu:x:0:\n",
		"etc/nsswitch.conf":               "hosts: files\n",
		"etc/hosts":                       "198.51.100.1 hub\n198.51.100.2 a\n198.51.100.3 b\n",
		"etc/libvirt/qemu.conf":           qemuConf,
		"etc/libvirt/libvirtd.conf":       fmt.Sprintf(libvirtdConf, h.public.As4()[3]),
		"etc/libvirt/hooks/qemu.d/weaver": libvirtHook(t),
		"etc/bin/weaver":                  weaver,
		"etc/bin/tc":                      lenientTC,
		"run/tc":                          "",
		"var/.keep":                       "",
	} {
		path := filepath.Join(l.files, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		labtest.WriteProgram(t, path, []byte(text))
	}
	require.NoError(t, os.Symlink("/run", filepath.Join(l.files, "var/run")))

	log, err := os.Create(filepath.Join(l.files, "log"))
	require.NoError(t, err)
	defer log.Close()
	t.Cleanup(func() {
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("libvirtd of %s:\n%s", h.nickname, text)
		}
	})

	libvirtd := l.shell(context.Background(), "libvirtd --listen & wait") // the shell reaps the QEMU processes
	libvirtd.Stderr = log
	startUntilCleanup(t, libvirtd)
	waitFor(t, func() bool {
		_, err := os.Stat(filepath.Join(l.files, "run/libvirt/libvirt-sock"))
		return err == nil
	})
	return l
}

// shell returns a command that runs a script in the Debian system. The script has a PID namespace,
// so that QEMU ends with libvirtd although it detaches itself.
func (l *libvirtHost) shell(ctx context.Context, script string) *lab.Cmd {
	const enter = `root=$1 files=$2
		for dir in etc run var; do mount -n --bind "$files/$dir" "$root/$dir"; done
		mount -n --bind "$root/usr/sbin/tc" "$root/run/tc"
		mount -n --bind "$root/etc/bin/tc" "$root/usr/sbin/tc"
		mount -n --bind "$3" "$root/srv"
		mount -n --bind "$4" "$root/mnt"
		mount -n --bind "$5" "$root/opt"
		mount -n -t tmpfs dev "$root/dev"
		mkdir "$root/dev/net"
		for dev in null random urandom net/tun; do touch "$root/dev/$dev"; mount -n --bind "/dev/$dev" "$root/dev/$dev"; done
		mount -n -t proc proc "$root/proc"
		mount -n -t sysfs -o ro sys "$root/sys"
		mount -n -t tmpfs tmp "$root/tmp"
		echo "$6" > /proc/sys/kernel/hostname
		exec unshare --root "$root" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/etc/bin /bin/sh -ec "$7"`

	namespaces := []string{"--mount", "--uts", "--pid", "--kill-child"}
	args := []string{l.root, l.files, l.shared, l.dir, filepath.Dir(weaverPath(l.t)), l.nickname, script}
	return l.Command(ctx, "unshare", slices.Concat(namespaces, []string{"sh", "-ec", enter, "sh"}, args)...)
}

// try runs a script in the Debian system, and returns its output.
func (l *libvirtHost) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), libvirtTimeout)
	defer cancel()

	out, err := l.shell(ctx, script).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// sh is like try for a script that must succeed.
func (l *libvirtHost) sh(script string) string {
	l.t.Helper()
	l.t.Logf("%s# %s", l.nickname, script)

	out, err := l.try(script)
	require.NoError(l.t, err, out)
	return out
}

// domainXML describes a machine from [lab.BusyboxVM]. Its disk only holds the snapshots.
const domainXML = `<domain type='qemu'>
  <name>vm1</name>
  <memory unit='MiB'>256</memory>
  <os>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>/srv/kernel</kernel>
    <initrd>/srv/initramfs</initrd>
    <cmdline>%s</cmdline>
  </os>
  <features><acpi/></features>
  <cpu><model>qemu64</model><feature policy='require' name='rdrand'/></cpu>
  <devices>
    <disk type='file'>
      <driver type='qcow2'/>
      <source file='/srv/disk.qcow2'/>
      <target dev='vda'/>
    </disk>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
    <serial type='file'><source path='/srv/console' append='on'/></serial>
    %s
  </devices>
</domain>`

// define defines the domain vm1 with an interface. The guest runs a shell script.
func (l *libvirtHost) define(iface, script string) {
	t := l.t
	command, err := lab.BusyboxVM(l.shared, script)
	if err != nil {
		labtest.Unavailable(t, fmt.Errorf("a virtual machine with BusyBox: %w", err))
	}
	t.Cleanup(func() {
		if t.Failed() {
			text, _ := os.ReadFile(filepath.Join(l.shared, "console"))
			t.Logf("console of the guest:\n%s", text)
		}
	})

	cmdline := command[slices.Index(command, "-append")+1]
	require.NoError(t, os.WriteFile(filepath.Join(l.shared, "vm1.xml"), fmt.Appendf(nil, domainXML, cmdline, iface), 0o644))
	l.sh("qemu-img create -f qcow2 /srv/disk.qcow2 1M; virsh define /srv/vm1.xml")
}
