package systemdunit

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestUnitKeepsDevicesAndHomes guards against the hardening options that break the daemon only on
// other systems than the system on which the tests run.
func TestUnitKeepsDevicesAndHomes(t *testing.T) {
	for _, option := range []string{"ProtectClock", "ProtectHome", "DeviceAllow", "DevicePolicy", "SystemCallArchitectures"} {
		require.NotContains(t, packaged, "\n"+option+"=")
	}
}

func TestUnitStartsAfterResolver(t *testing.T) {
	require.Regexp(t, `\nExecStartPre=.*nss-lookup\.target`, packaged, "the daemon could take the address of the host's resolver")
}

func TestUnitStartsBeforeGuests(t *testing.T) {
	for _, unit := range []string{"libvirtd", "virtqemud", "libvirt-guests"} {
		require.Regexp(t, `\nBefore=.*\b`+unit+`\.service`, packaged)
	}

	// The guests inherit what the daemon waits for, and both targets may depend on a guest or on libvirt.
	require.NotRegexp(t, `\nAfter=.*(network-online|nss-lookup)\.target`, packaged)
}

// The unit withholds CAP_SYS_RESOURCE, so the daemon cannot lift the limit itself.
func TestUnitLiftsMemlock(t *testing.T) {
	require.Contains(t, packaged, "\nLimitMEMLOCK=infinity\n")
}

func TestUnitDoesNotRetryRefusals(t *testing.T) {
	require.Contains(t, packaged, fmt.Sprintf("\nRestartPreventExitStatus=%d\n", ExitRefused))
}

// A flag in the unit would override the level that a host has inherited from Weave Net.
func TestUnitLeavesSecurityToSettings(t *testing.T) {
	require.NotContains(t, Derive(PackagedProgram), "min-security")
}

func TestDerive(t *testing.T) {
	text := Derive("/opt/100% mine/weaver", "ExecStart=/bin/true --key=", "ProtectSystem=", "Restart=no", "Nice=1")
	require.Contains(t, text, "\n[Service]\nExecStart=/bin/true --key=\nRestart=no\nNice=1\nType=notify\n")
	require.Equal(t, 1, strings.Count(text, "\nExecStart="))
	require.Regexp(t, `\nExecStartPre=.*"/opt/100%% mine/weaver"`, text)
	require.NotContains(t, text, PackagedProgram)
	require.Contains(t, text, "\nRestartSec=")
	require.NotContains(t, text, "ProtectSystem")
	require.NotContains(t, text, "#")
}
