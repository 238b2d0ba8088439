package docker

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// machineUnits replace the units of a distribution, most of which would try to manage hardware.
var machineUnits = map[string]string{
	"sysinit.target":        "[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service\nAfter=systemd-journald.service\n",
	"sockets.target":        "[Unit]\n",
	"basic.target":          "[Unit]\nWants=sysinit.target sockets.target\nAfter=sysinit.target sockets.target\n",
	"network-online.target": "[Unit]\n",
	"multi-user.target":     "[Unit]\nWants=basic.target\nAfter=basic.target\n",
	"shutdown.target":       "[Unit]\nDefaultDependencies=no\n",
	"off.service": "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\nSuccessAction=exit-force\n" +
		"[Service]\nType=oneshot\nExecStart=/usr/bin/journalctl --sync\n",
	"systemd-journald.socket": "[Unit]\nDefaultDependencies=no\n" +
		"[Socket]\nListenStream=/run/systemd/journal/stdout\nListenDatagram=/run/systemd/journal/socket\nPassCredentials=yes\n",
	"systemd-journald.service": "[Unit]\nDefaultDependencies=no\nRequires=systemd-journald.socket\nAfter=systemd-journald.socket\n" +
		"[Service]\nType=notify\nExecStart=/usr/lib/systemd/systemd-journald\nStandardOutput=null\nFileDescriptorStoreMax=100\n" +
		"ExecStartPost=/usr/bin/journalctl --flush\n",
}

// bootIDDropIn gives a unit the boot ID that boot.sh has chosen.
const bootIDDropIn = "[Service]\nBindReadOnlyPaths=/run/boot_id:/proc/sys/kernel/random/boot_id\n"

// writeDisk creates the directories that boot.sh mounts, and the machine's configuration.
func (m *Machine) writeDisk() (err error) {
	for dir := range strings.FieldsSeq(`usr work units root/usr root/proc root/sys root/dev root/run root/tmp root/root root/opt/tools
		root/var/lib root/var/tmp root/var/log/journal root/etc/docker
		root/etc/systemd/system/multi-user.target.wants root/etc/systemd/system/sockets.target.wants`) {
		err = errors.Join(err, os.MkdirAll(filepath.Join(m.cfg.Dir, dir), 0o755))
	}
	for link, target := range map[string]string{
		"bin": "usr/bin", "sbin": "usr/sbin", "lib": "usr/lib", "lib64": "usr/lib64", "var/run": "../run",
		"etc/systemd/system/multi-user.target.wants/docker.service": "/usr/lib/systemd/system/docker.service",
		"etc/systemd/system/sockets.target.wants/docker.socket":     "/usr/lib/systemd/system/docker.socket",
	} {
		err = errors.Join(err, os.Symlink(target, m.Path(link)))
	}
	for name, text := range m.etc() {
		err = errors.Join(err, os.WriteFile(m.Path("etc/"+name), []byte(text), 0o644))
	}
	return errors.Join(err, m.writeUnits())
}

// etc returns the files below /etc by their names.
func (m *Machine) etc() map[string]string {
	id := make([]byte, 16)
	rand.Read(id)
	engine := "{}"
	if m.cfg.Engine == Current {
		engine = `{"seccomp-profile": "unconfined"}` // its runc is built without seccomp
	}
	return map[string]string{
		"hostname":              m.cfg.Name + "\n",
		"machine-id":            hex.EncodeToString(id) + "\n",
		"os-release":            "ID=overweave-lab\n",
		"passwd":                "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n",
		"group":                 "root:x:0:\ndocker:x:999:\n",
		"hosts":                 "127.0.0.1 localhost " + m.cfg.Name + "\n",
		"resolv.conf":           "nameserver 127.0.0.2\n", // without a server, Docker would try public servers
		"docker/daemon.json":    engine,
		"systemd/system.conf":   "[Manager]\nStatusUnitFormat=name\nDefaultEnvironment=" + strings.Join(m.environment(), " ") + "\n",
		"systemd/journald.conf": "[Journal]\nReadKMsg=no\nAudit=\n", // the kernel is shared
	}
}

// writeUnits writes machineUnits, and Debian's units for Docker with the paths of our engine.
func (m *Machine) writeUnits() (err error) {
	write := func(name, text string) {
		err = errors.Join(err, os.WriteFile(filepath.Join(m.cfg.Dir, "units", name), []byte(text), 0o644))
	}
	for name, text := range machineUnits {
		write(name, text)
	}
	for _, unit := range m.cfg.Sandboxed {
		err = errors.Join(err, os.Mkdir(filepath.Join(m.cfg.Dir, "units", unit+".d"), 0o755))
		write(unit+".d/boot.conf", bootIDDropIn)
	}
	programs := strings.NewReplacer(
		"/usr/sbin/dockerd", binOf(m.cfg.Engine.engine(), machineTools)+"/dockerd",
		"/usr/bin/containerd", binOf(Old.engine(), machineTools)+"/containerd",
		"/sbin/modprobe", "/bin/true", // the kernel is shared
	)
	for _, name := range []string{"docker.service", "docker.socket", "containerd.service"} {
		text, errRead := os.ReadFile(filepath.Join(m.tools, Old.engine().Key(), "root/usr/lib/systemd/system", name))
		err = errors.Join(err, errRead)
		write(name, programs.Replace(string(text)))
	}
	return err
}
