//go:build docker

package e2e

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// A playbook is the directory of the guide on Ansible. It is on the first host, which reaches both hosts via SSH.
type playbook struct {
	t     *testing.T
	hosts inventory
}

const (
	ansibleGuide = "docs/guides/ansible.md"
	playbookDir  = "/var/tmp/playbook"
)

// TestAnsible runs the playbook of the guide with the real Ansible.
func TestAnsible(t *testing.T) {
	t.Parallel()
	p := newPlaybook(t)

	p.checkAndRun("start the daemon", "-vvv")
	for _, m := range p.hosts {
		m.await("weaver status connections | grep established")
		m.sh("docker network inspect weave")
		require.True(t, m.report().Router.Encryption)
	}

	before := p.state()
	for _, flags := range []string{"", "--check"} {
		require.Equal(t, []string{"0", "0"}, changedCounts(p.run(flags)), flags)
		require.Equal(t, before, p.state(), flags)
	}

	const guarded = `-e weaver_flags="'--plugin --spoof-guard'"`
	p.checkAndRun("add --spoof-guard", guarded)

	p.hosts[0].sh("echo >>" + playbookDir + "/weaver")
	p.checkAndRun("because it runs another executable", guarded)

	p.requireSecret()

	// A refusal fails both modes, and its cause is visible although the task is hidden.
	p.hosts[0].sh("echo " + rotatedPassword + " >" + playbookDir + "/weaver-password")
	before = p.state()
	for _, flags := range []string{"--check ", ""} {
		out, err := p.try(flags + guarded)
		require.Error(t, err, out)
		require.Contains(t, out, "share no password")
		require.Equal(t, before, p.state(), flags)
	}
}

func newPlaybook(t *testing.T) playbook {
	labtest.RequirePath(t, toolbox.Ansible())
	hosts := inventory(newMachines(t, docker.Old, docker.Old))
	controller := hosts[0]

	for _, m := range hosts {
		m.boot()
		tool := path.Dir(m.Program(toolbox.Ansible(), "")) // the parent of "bin"
		m.sh("cp -a " + tool + "/root/usr/. /usr/")
	}

	key := controller.sh(`mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
		echo 'StrictHostKeyChecking accept-new' >.ssh/config; cat .ssh/id_ed25519.pub`)

	// The test binary acts as weaver only if it finds its variable.
	for _, m := range hosts {
		m.writeFile("/etc/sshd_config", "HostKey /etc/host_key\nSubsystem sftp internal-sftp\nSetEnv "+actVariable+"=1\n")
		m.sh(`mkdir -p .ssh /run/sshd; echo '` + key + `' >.ssh/authorized_keys; ssh-keygen -q -t ed25519 -N '' -f /etc/host_key
			echo sshd:x:998:998::/run/sshd:/bin/false >>/etc/passwd
			systemd-run --unit sshd --service-type notify /usr/sbin/sshd -D -f /etc/sshd_config
			systemd-run --unit processes sh -c 'while sleep 0.2; do cat /proc/[0-9]*/cmdline; done >/run/processes 2>&1'`)
	}

	controller.sh("mkdir " + playbookDir + "; cd " + playbookDir + "; cp ~/Downloads/weaver .\n" + fromManual(t, ansibleGuide, "(?s)```sh\n(.*?)```"))
	controller.writeFile(playbookDir+"/weaver.yml", fromManual(t, ansibleGuide, "(?s)```yaml\n(.*?)```"))
	return playbook{t: t, hosts: hosts}
}

func (p playbook) password() string { return p.hosts[0].sh("cat " + playbookDir + "/weaver-password") }

// try runs the guide's command with further flags.
func (p playbook) try(flags string) (string, error) {
	p.t.Helper()
	command := fromManual(p.t, ansibleGuide, `(?m)^\$ (ansible-playbook.*)$`)

	// The machines have neither pseudo-terminals nor sudo, which Ansible skips for root.
	out, err := p.hosts[0].try(fmt.Sprintf("cd %s; LC_ALL=C.UTF-8 ANSIBLE_SSH_USETTY=false %s --user root %s", playbookDir, command, flags))
	require.NotContains(p.t, out, p.password())
	return out, err
}

func (p playbook) run(flags string) string {
	p.t.Helper()
	out, err := p.try(flags)
	require.NoError(p.t, err, out)
	return out
}

// state describes the files and the daemons of all hosts.
func (p playbook) state() (state []string) {
	for _, m := range p.hosts {
		state = append(state, m.serviceFiles(), m.sh("ls /root; ip -brief link; systemctl show --property MainPID,InvocationID weaver"))
	}
	return state
}

var (
	recap         = regexp.MustCompile(`(?m)^192\S+ +: ok=\d+ +changed=(\d+)`)
	listOfChanges = regexp.MustCompile(`(?s)ok: \[(\S+)\] => \{\s+"msg": (\[.*?\])`)
)

// changedCounts returns the number of tasks that have changed each host.
func changedCounts(output string) (counts []string) {
	for _, match := range recap.FindAllStringSubmatch(output, -1) {
		counts = append(counts, match[1])
	}
	return counts
}

// listedChanges returns the changes that the last task has shown, by host.
func listedChanges(output string) map[string]string {
	lists := map[string]string{}
	for _, match := range listOfChanges.FindAllStringSubmatch(output, -1) {
		lists[match[1]] = strings.Join(strings.Fields(match[2]), " ")
	}
	return lists
}

// checkAndRun runs the playbook in check mode, which must predict a change without making it, and then for real.
func (p playbook) checkAndRun(change, flags string) {
	t := p.t
	t.Helper()
	state, daemons := p.state(), p.hosts.invocations()

	predicted := p.run("--check " + flags)
	require.Equal(t, state, p.state())
	require.Equal(t, []string{"1", "1"}, changedCounts(predicted), predicted)

	actual := p.run(flags)
	require.Equal(t, changedCounts(predicted), changedCounts(actual), actual)
	require.Equal(t, listedChanges(predicted), listedChanges(actual))

	executable := p.hosts[0].sh("sha256sum <" + playbookDir + "/weaver")
	for i, m := range p.hosts {
		require.Contains(t, listedChanges(actual)[m.addr.Addr().String()], change, actual)
		require.NotEqual(t, daemons[i], m.invocation())
		require.Equal(t, executable, m.sh("sha256sum </proc/$(systemctl show --value --property MainPID weaver)/exe"))
	}
}

// requireSecret checks that the password has been in no list of processes, and in no log.
func (p playbook) requireSecret() {
	require.NoError(p.t, errors.Join(p.hosts.run("grep -qa -e --password-file./dev/stdin /run/processes")...), "the samples miss the command")

	for _, m := range p.hosts {
		seen := m.sh("cat /run/processes; journalctl --output cat")
		require.False(p.t, strings.Contains(seen, p.password()), m.addr)
	}
}
