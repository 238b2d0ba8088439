//go:build docker

package e2e

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

const backupGuide = "docs/guides/backup.md"

// A shopCluster is the example of the guides on backups and rollbacks: a Compose project with the
// service web on host1, and the service db on host2.
type shopCluster struct {
	t     *testing.T
	hosts []*machine
}

// newShopCluster boots both hosts. They have the project's files, but no daemon.
func newShopCluster(t *testing.T) shopCluster {
	labtest.RequirePath(t, toolbox.Compose())
	c := shopCluster{t: t, hosts: newMachines(t, docker.Current, docker.Current)}
	for _, m := range c.hosts {
		c.provision(m)
	}
	return c
}

// provision boots a machine with an empty disk, and adds the files that are not part of our backup.
func (c shopCluster) provision(m *machine) {
	m.boot()
	for _, image := range []string{"nginx", "redis"} {
		require.NoError(c.t, m.Import(m.context(), image, "echo "+image+" >/tmp/index.html; exec httpd -f -h /tmp"))
	}

	m.sh("mkdir -p /srv/shop /backup .docker/cli-plugins")
	m.sh("ln -s " + m.Program(toolbox.Compose(), docker.Compose) + " .docker/cli-plugins/docker-compose")
	m.writeFile("/srv/shop/compose.yaml", firstProject(c.t))
	m.writeFile("/etc/hosts", "127.0.0.1 localhost\n192.0.2.1 host1\n192.0.2.2 host2\n")
}

// start installs the service from the given executable of each host, and starts the project.
func (c shopCluster) start(program1, program2 string) {
	host1, host2 := c.hosts[0], c.hosts[1]
	password := host1.sh("head -c 24 /dev/urandom | base64")
	for _, m := range c.hosts {
		m.writeFile("/root/weaver-password", password+"\n")
	}

	host1.sh(program1 + " install --password-file weaver-password --plugin host2")
	host2.sh(program2 + " install --password-file weaver-password --plugin host1")
	host1.sh("docker compose -f /srv/shop/compose.yaml up -d web")
	host2.sh("docker compose -f /srv/shop/compose.yaml up -d db")
	host2.sh("weaver dns-add 192.168.7.5 --name printer")
	c.awaitTraffic()
}

// awaitTraffic waits until both services reach each other by name.
func (c shopCluster) awaitTraffic() {
	c.t.Helper()
	c.hosts[0].await("docker exec shop-web-1 timeout 2 wget -qO- http://db | grep redis")
	c.hosts[1].await("docker exec shop-db-1 timeout 2 wget -qO- http://web | grep nginx")
}

// host returns the machine on which a guide runs a command.
func (c shopCluster) host(shown shownCommand) *machine {
	return map[string]*machine{"host1": c.hosts[0], "host2": c.hosts[1]}[shown.host]
}

// follow runs all commands of a section.
func (c shopCluster) follow(page, heading string) {
	c.t.Helper()
	c.run(sectionCommands(c.t, page, heading))
}

// run runs commands, which must succeed and print the lines that the guide shows.
func (c shopCluster) run(commands []shownCommand) {
	c.t.Helper()
	for _, shown := range commands {
		shown.requireOutput(c.t, c.host(shown).sh(shown.command))
	}
}

// TestDockerRestore follows the guide on backups. Debian's cron takes the backup. Then one host
// loses its disk, and finally both hosts do.
func TestDockerRestore(t *testing.T) {
	t.Parallel()
	labtest.RequirePath(t, toolbox.Cron())
	c := newShopCluster(t)
	host1, host2 := c.hosts[0], c.hosts[1]

	// The cron job must find the executable where "weaver install" puts it, and where a package does.
	host2.sh("install Downloads/weaver /usr/bin/")
	c.start("Downloads/weaver", "/usr/bin/weaver")
	host1.sh("test ! -e /usr/bin/weaver")
	host2.sh("test ! -e /usr/local/bin/weaver")

	c.follow(backupGuide, "Set up the backup")
	for _, m := range c.hosts {
		installBackupJob(m)
		runBackupJob(m, "cluster-*.yaml")
	}
	c.follow(backupGuide, "Check the backup")
	require.Equal(t, host1.sh("cat /backup/cluster-*.yaml"), host2.sh("cat /backup/cluster-*.yaml"))

	saved := map[string]string{
		"cluster.yaml":        host1.sh("cat /backup/cluster-*.yaml"),
		"settings-host1.yaml": host1.sh("cat /backup/settings-host1.yaml"),
		"settings-host2.yaml": host2.sh("cat /backup/settings-host2.yaml"),
		"weaver-password":     host1.sh("cat /var/lib/weaver/password"),
	}

	// An export that misses a host must not replace the complete export.
	host2.cutPower()
	runBackupJob(host1, "cluster.new")
	require.Contains(t, host1.sh("cat /backup/cluster.new"), "missed:")
	require.Equal(t, saved["cluster.yaml"], host1.sh("cat /backup/cluster-*.yaml"))

	c.restoreHost2(saved)
	c.requireRestored(saved)

	host1.cutPower()
	host2.cutPower()
	c.replaceDisk(0, saved)
	c.replaceDisk(1, saved)
	c.follow(backupGuide, "Rebuild a lost cluster")
	c.requireRestored(saved)

	host2.sh("weaver dns-remove 192.168.7.5 --name printer")
	c.follow(backupGuide, "Undo a removal")
}

// installBackupJob installs cron and the guide's file. The only change to that file is the schedule:
// "@reboot" runs the jobs as soon as cron starts.
func installBackupJob(m *machine) {
	tool := path.Dir(m.Program(toolbox.Cron(), "")) // the parent of "bin"
	m.sh("cp " + tool + "/root/usr/sbin/cron /usr/sbin/")
	m.sh("mkdir -p /etc/cron.d /etc/pam.d /etc/security /var/spool/cron/crontabs")

	// cron clears the environment, but the test binary acts as weaver only if it finds its variable.
	m.writeFile("/etc/pam.d/cron", "auth required pam_permit.so\naccount required pam_permit.so\nsession required pam_env.so\n")
	m.writeFile("/etc/security/pam_env.conf", actVariable+" DEFAULT=1\n")
	m.writeFile("/etc/environment", "")

	jobs := guideFile(m.t, backupGuide, "## Set up the backup", "crontab")
	schedule := regexp.MustCompile(`(?m)^([\d*]+ ){5}`)
	require.Regexp(m.t, schedule, jobs)
	m.writeFile("/etc/cron.d/weaver-backup", schedule.ReplaceAllString(jobs, "@reboot "))
}

// runBackupJob starts cron, and waits until the jobs have ended. The export must create the given file.
func runBackupJob(m *machine, export string) {
	// cron runs the jobs for "@reboot" only if its marker is missing.
	m.sh("rm -f /run/crond.reboot /backup/settings-*.yaml")
	m.sh("systemd-run --unit cron /usr/sbin/cron -f")

	// The files prove that both jobs have begun. They have ended when cron has no children left.
	m.await("ls /backup/settings-*.yaml /backup/" + export)
	pid := m.sh("systemctl show --value --property MainPID cron")
	m.await("! grep -qsx 'PPid:." + pid + "' /proc/[0-9]*/status")
	m.sh("systemctl stop cron")
}

// replaceDisk boots a host that is switched off from a new disk, and prepares it as the guide says.
func (c shopCluster) replaceDisk(i int, saved map[string]string) {
	m := c.hosts[i]
	download := m.Path("/root/Downloads")
	m.Machine = newDisk(c.t, i, docker.Current)
	require.NoError(c.t, os.Rename(download, m.Path("/root/Downloads")))

	// Cleanups run in reverse order, and the machine must be off before its new disk is removed.
	c.t.Cleanup(func() {
		m.close()
		m.link = nil
	})

	c.provision(m)
	m.sh("install -D Downloads/weaver /usr/local/bin/weaver")
	for name, text := range saved {
		m.writeFile("/root/"+name, text+"\n")
	}
}

// restoreHost2 follows the recipe for one lost host.
func (c shopCluster) restoreHost2(saved map[string]string) {
	steps := sectionCommands(c.t, backupGuide, "Restore a Docker host")

	// The guide says to repeat rmpeer while the lost host is still in the mesh.
	rmpeer := steps[0]
	waitFor(c.t, func() bool {
		out, err := c.host(rmpeer).try(rmpeer.command)
		if err != nil {
			require.Contains(c.t, out, "try again")
			return false
		}
		rmpeer.requireOutput(c.t, out)
		return true
	})

	c.replaceDisk(1, saved)
	c.run(steps[1:])
}

// requireRestored checks that the project works, and that the cluster matches the backup.
func (c shopCluster) requireRestored(saved map[string]string) {
	c.awaitTraffic()
	c.follow(backupGuide, "Check the restored host")

	// A host with a new disk has a new peer name.
	peerName := regexp.MustCompile(`peer: .*`)
	want := peerName.ReplaceAllString(saved["cluster.yaml"], "")

	for i, m := range c.hosts {
		require.Equal(c.t, want, peerName.ReplaceAllString(m.sh("weaver export"), ""))
		require.Equal(c.t, saved[fmt.Sprintf("settings-host%d.yaml", i+1)], m.sh("weaver set"))
		require.NotContains(c.t, m.sh("weaver status ipam"), "unreachable")
	}
}
