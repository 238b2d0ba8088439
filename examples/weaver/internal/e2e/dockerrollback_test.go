//go:build docker

package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const rollbackGuide = "docs/guides/rollback.md"

// TestDockerRollback upgrades a cluster from the last release, and follows the guide to roll one host back
// while a TCP connection between the hosts' containers stays open.
func TestDockerRollback(t *testing.T) {
	t.Parallel()
	released, err := os.ReadFile(releasedWeaver(t))
	require.NoError(t, err)

	c := newShopCluster(t)
	host2 := c.hosts[1]
	for _, m := range c.hosts {
		require.NoError(t, os.WriteFile(m.Path("/root/Downloads/weaver-released"), released, 0o755))
		m.sh("sed -i /driver_opts:/,+1d /srv/shop/compose.yaml") // the earlier release refuses the driver option
	}
	c.start("Downloads/weaver-released", "Downloads/weaver-released")

	const (
		showUnit      = "cat /etc/systemd/system/weaver.service"
		showContainer = "docker inspect --format '{{.State.StartedAt}}' shop-db-1; weaver ps"
	)
	unit := host2.sh(showUnit)
	container := host2.sh(showContainer)
	send := c.openConnection()

	c.follow(rollbackGuide, "Before you upgrade")
	for _, m := range c.hosts {
		m.sh("Downloads/weaver install")
	}

	host2.sh("mkdir /etc/systemd/system/weaver.service.d")
	host2.writeFile("/etc/systemd/system/weaver.service.d/override.conf", "[Service]\nNice=1\n")
	host2.sh("weaver set --ephemeral")

	// A reader who skips the step for the flags gets the guide's message, and loses nothing.
	steps := sectionCommands(t, rollbackGuide, "Roll back the service")
	refusal := fromManual(t, rollbackGuide, `(?m)^    (weaver: .*nothing was changed)$`)
	host2.refuses(steps[len(steps)-1].command, refusal)

	// This release writes no --min-security, and the earlier release has a weaker default.
	host2.sh("weaver set --unset min-security --allow-weak-password --allow-workload-peers")

	c.follow(rollbackGuide, "Roll back the service")
	require.Contains(t, host2.daemonArgs(), "|--min-security=pake|")
	c.awaitTraffic()
	c.follow(rollbackGuide, "Check the result")

	host2.sh("cmp Downloads/weaver-released /usr/local/bin/weaver")
	require.Equal(t, unit, host2.sh(showUnit))
	require.Equal(t, "1", host2.sh("systemctl show --value --property Nice weaver"))
	require.Equal(t, container, host2.sh(showContainer))
	send("after the rollback")

	// The earlier release must also serve Docker's new requests, and start after a reboot.
	host2.sh("docker compose -f /srv/shop/compose.yaml up -d --force-recreate db")
	c.awaitTraffic()
	host2.shutDown()
	host2.boot()
	c.awaitTraffic()
}

// openConnection connects web to db. The returned function sends a line via that TCP connection, and
// waits until it has arrived. The server accepts only one connection, so a reconnect cannot hide a break.
func (c shopCluster) openConnection() (send func(line string)) {
	host1, host2 := c.hosts[0], c.hosts[1]

	// nc ends when its input does, so tail keeps both inputs open.
	host2.sh("docker exec -d shop-db-1 sh -c 'tail -f /dev/null | nc -l -p 7000 >/tmp/received'")
	host2.await("docker exec shop-db-1 netstat -ltn | grep :7000")
	host1.sh("docker exec shop-web-1 touch /tmp/sent")
	host1.sh("docker exec -d shop-web-1 sh -c 'tail -f /tmp/sent | nc db 7000'")

	send = func(line string) {
		c.t.Helper()
		host1.sh("docker exec shop-web-1 sh -c 'echo " + line + " >>/tmp/sent'")
		waitFor(c.t, func() bool {
			return strings.Contains(host2.sh("docker exec shop-db-1 cat /tmp/received"), line)
		})
	}
	send("connected")
	return send
}
