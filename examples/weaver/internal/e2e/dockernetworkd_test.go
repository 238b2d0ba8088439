//go:build docker

package e2e

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

const (
	uplinkFile = "/etc/systemd/network/10-uplink.network"

	installAlone = "echo " + installedPassword + " >password; Downloads/weaver install --password-file password --plugin"

	openBusConfig = `<busconfig>
	<type>system</type>
	<listen>unix:path=/run/dbus/system_bus_socket</listen>
	<policy context="default">
		<allow user="*"/> <allow own="*"/> <allow send_destination="*"/> <allow receive_sender="*"/>
	</policy>
</busconfig>`

	keepalivedConfig = `vrrp_instance web {
	interface %s
	virtual_router_id 1
	virtual_ipaddress {
		192.0.2.100/32
	}
	virtual_routes {
		198.51.100.0/24 via 192.0.2.254 dev %[1]s
	}
}
`
)

// newNetworkdMachine returns a running machine whose uplink belongs to systemd-networkd.
func newNetworkdMachine(t *testing.T) (m *machine, uplink string) {
	labtest.RequirePath(t, toolbox.Keepalived())
	m = newMachines(t, docker.Old)[0]
	m.boot()
	uplink = m.link.Device(m.host)

	m.sh(`mkdir -p /run/dbus /etc/systemd/network
		echo systemd-network:x:101:101::/:/bin/false >>/etc/passwd; echo systemd-network:x:101: >>/etc/group`)
	m.writeFile("/etc/bus.conf", openBusConfig)
	m.writeFile(uplinkFile, fmt.Sprintf("[Match]\nName=%s\n[Network]\nAddress=%s\nIPv6AcceptRA=no\n", uplink, m.addr))

	m.sh("systemd-run --unit bus --service-type notify " + m.Program(toolbox.Keepalived(), "dbus-daemon") + " --config-file /etc/bus.conf")
	m.sh("systemd-run --unit systemd-networkd --service-type notify /usr/lib/systemd/systemd-networkd")
	m.awaitConfigured(uplink)
	return m, uplink
}

func (m *machine) writeFile(path, text string) {
	require.NoError(m.t, os.WriteFile(m.Path(path), []byte(text), 0o644))
}

func (m *machine) awaitConfigured(device string) {
	m.await("networkctl list " + device + " | grep -w configured")
}

// TestOrdinaryDayKeepalived installs, changes and removes the service on a host that holds a virtual address.
func TestOrdinaryDayKeepalived(t *testing.T) {
	t.Parallel()
	m, uplink := newNetworkdMachine(t)
	c := ordinary.Begin(t, ordinary.OtherPrograms, "keepalived with networkd")

	m.writeFile("/etc/keepalived.conf", fmt.Sprintf(keepalivedConfig, uplink))
	m.sh("systemd-run --unit keepalived " + m.Program(toolbox.Keepalived(), "keepalived") + " --dont-fork --log-console --vrrp --use-file /etc/keepalived.conf")

	// keepalived restores a lost address after an election, so only the kernel's events reveal the outage.
	m.sh("systemd-run --unit monitor --service-type exec --property StandardOutput=append:/root/events ip -4 monitor address route")
	const isMaster = "ip address | grep -F 192.0.2.100/; ip route | grep -F 198.51.100.0/"
	const findLosses = "grep -E '^Deleted.*(192.0.2.100|198.51.100.0)/' events"
	m.await(isMaster)

	run := func(command string) {
		// With netplan, each "systemctl daemon-reload" writes the uplink's file again.
		m.sh("touch " + uplinkFile + "; : >events")
		require.NotContains(t, m.sh(command), "networkctl")
		m.awaitConfigured(uplink)
		m.await(isMaster)

		var err error
		if losses, _ := m.try(findLosses); losses != "" {
			err = errors.New(losses)
		}
		c.Called(command, err)
	}

	for _, command := range []string{installAlone, "weaver set --expose", "weaver install"} {
		run(command)
		m.recordProblems(c)
	}
	run("weaver uninstall --purge")
	run("ln -s weaver Downloads/weave; Downloads/weave launch --password " + installedPassword + "; Downloads/weave reset --force")

	// A reload must do the damage, or else this test proves nothing.
	m.sh("networkctl reload")
	m.await(findLosses)
}

// TestDockerCatchAllNetworkd follows the advice for a host on which systemd-networkd takes every device.
func TestDockerCatchAllNetworkd(t *testing.T) {
	t.Parallel()
	m, _ := newNetworkdMachine(t)
	m.writeFile("/etc/systemd/network/99-all.network", "[Match]\nName=!lo docker*\n[Network]\nDHCP=yes\n")
	m.sh("networkctl reload")

	advice := regexp.MustCompile(`(?s)systemd-networkd manages .*keepalived.*?-> ([^\n]*networkctl reload)`)
	out := m.sh(installAlone)
	require.Regexp(t, advice, out)
	require.Regexp(t, advice, m.sh("weaver check || true"))

	m.sh(advice.FindStringSubmatch(out)[1])
	m.await("weaver check >results; grep 'systemd-networkd leaves' results")
}
