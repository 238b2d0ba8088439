package e2e

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestBadArguments checks that invalid arguments are refused with one line, before the daemon starts.
func TestBadArguments(t *testing.T) {
	t.Parallel()
	weaver := weaverPath(t)
	for name, tt := range map[string]struct {
		args []string
		says string
	}{
		"range":               {[]string{"launch", "--ipalloc-range", "10.32.0.0/33"}, "--ipalloc-range"},
		"range with host":     {[]string{"launch", "--ipalloc-range", "10.32.0.1/12"}, "did you mean 10.32.0.0/12"},
		"port":                {[]string{"launch", "--port", "65535"}, "--port must be below 65535"},
		"grace":               {[]string{"launch", "--ipalloc-grace", "-3s"}, "--ipalloc-grace must not be negative"},
		"number of peers":     {[]string{"launch", "--ipalloc-init", "consensus=-3"}, "--ipalloc-init"},
		"several":             {[]string{"launch", "--name", "me", "--log-level", "loud"}, "--log-level"},
		"peer":                {[]string{"launch", "host:port:more"}, `peer address "host:port:more"`},
		"peer without a host": {[]string{"launch", ":6783"}, `peer address ":6783"`},
		"name":                {[]string{"launch", "--name", "me"}, "--name"},
		"birth":               {[]string{"launch", "--ipalloc-init", "seeds=1"}, "--ipalloc-init"},
		"log level":           {[]string{"launch", "--log-level", "loud"}, "--log-level"},
		"trusted subnets":     {[]string{"launch", "--trusted-subnets", "here"}, "--trusted-subnets"},
		"MTU":                 {[]string{"launch", "--mtu", "10"}, "MTU 10"},
		"unknown flag":        {[]string{"launch", "--wave"}, "--wave; see weaver launch --help"},
		"unknown command":     {[]string{"weave"}, `"weave"`},
		"attach to nothing":   {[]string{"attach"}, "CONTAINER); see weaver attach --help"},
		"address":             {[]string{"attach", "x", "--address", "10.1"}, "--address"},
		"no daemon":           {[]string{"status", "--http-addr", "/nonexistent/socket"}, "no daemon listens"},
		"multicast name":      {[]string{"launch", "--name", "03::1"}, "--name: 03:00:00:00:00:01 is a multicast address"},
		"nickname":            {[]string{"launch", "--nickname", "a\nb"}, "--nickname"},
		"host":                {[]string{"launch", "--host", "eth0"}, "--host"},
		"host with port":      {[]string{"launch", "--host", "127.0.0.1:6783"}, "--host"},
		"mode":                {[]string{"launch", "--mode", "fast"}, `--mode: unknown value "fast" (valid: bridge`},
		"overlay":             {[]string{"launch", "--overlays", "sleeve, slevee"}, `--overlays: unknown value "slevee" (valid: fastdp2`},
		"bridge":              {[]string{"launch", "--weave-bridge", "weave network"}, "--weave-bridge"},
		"bridge like a veth":  {[]string{"launch", "--weave-bridge", "vethwe-tap"}, "--weave-bridge"},
		"no peer":             {[]string{"rmpeer", " "}, "missing peer"},
		"multicast seed":      {[]string{"launch", "--ipalloc-init", "seed=03::1"}, "--ipalloc-init"},
		"small IPv6 range":    {[]string{"launch", "--ipalloc-range", "fd00::/96"}, "--ipalloc-range"},
		"small range":         {[]string{"launch", "--ipalloc-range", "10.32.0.0/31"}, "--ipalloc-range"},
		"multicast range":     {[]string{"launch", "--ipalloc-range", "224.0.0.0/8"}, "--ipalloc-range"},
		"subnet elsewhere":    {[]string{"launch", "--ipalloc-default-subnet", "192.168.1.0/24"}, "--ipalloc-default-subnet"},
		"expose":              {[]string{"launch", "--expose", "--ipalloc-range="}, "--expose needs --ipalloc-range"},
		"reclaim":             {[]string{"launch", "--ipalloc-reclaim-after", "30s"}, "--ipalloc-reclaim-after"},
		"protocol":            {[]string{"launch", "--min-protocol-version", "3"}, "--min-protocol-version"},
		"DNS address":         {[]string{"launch", "--dns-listen-address", "localhost:53"}, "--dns-listen-address"},
		"DNS domain":          {[]string{"launch", "--dns-domain", "weave local"}, "--dns-domain"},
		"DNS cache":           {[]string{"launch", "--dns-cache-size", "-1"}, "--dns-cache-size"},
		"answer lifetime":     {[]string{"launch", "--min-answer-lifetime", "-1s"}, "--min-answer-lifetime"},
		"DNS timeout":         {[]string{"launch", "--dns-fallback-timeout", "-1s"}, "--dns-fallback-timeout"},
		"DNS clients":         {[]string{"launch", "--dns-allow", "home"}, "--dns-allow"},
		"metrics":             {[]string{"launch", "--metrics-addr", "6782"}, "--metrics-addr"},
		"control socket":      {[]string{"launch", "--http-addr", "weaver.sock"}, "--http-addr"},
		"socket of a command": {[]string{"status", "--http-addr", "weaver.sock"}, "--http-addr"},
		"multicast peer":      {[]string{"launch", "224.0.0.1"}, `peer address "224.0.0.1"`},
		"subnet":              {[]string{"attach", "x", "--subnet", "10.32.1.5/24"}, "--subnet: 10.32.1.5/24 has host bits"},
		"network as address":  {[]string{"attach", "x", "--address", "10.32.0.0/12"}, "--address"},
		"reset":               {[]string{"reset", "--weave-bridge", "a/b"}, "--weave-bridge"},
		"hosts":               {[]string{"demo", "--hosts", "1"}, "invalid number of hosts 1"},
		"many hosts":          {[]string{"demo", "--hosts", "33"}, "must be between 2 and 32"},
	} {
		t.Run(name, func(t *testing.T) {
			_, stderr, code := run(t, exec.Command(weaver, tt.args...))
			require.NotZero(t, code)
			require.Contains(t, stderr, tt.says)
			require.Equal(t, 1, strings.Count(strings.TrimSpace(stderr), "\n")+1, "one line: %s", stderr)
		})
	}
}

// TestLaunchFails tests daemons that cannot start, or that end because of errors reported by peers.
func TestLaunchFails(t *testing.T) {
	t.Parallel()
	t.Run("UDP port taken", func(t *testing.T) {
		h := newHost(t)
		conn, err := h.ListenPacket("udp4", "127.0.0.1:6783")
		require.NoError(t, err)
		defer conn.Close()
		h.fails("6783")
	})
	t.Run("TCP port taken", func(t *testing.T) {
		h := newHost(t)
		l, err := h.Listen("tcp4", "127.0.0.1:6783")
		require.NoError(t, err)
		defer l.Close()
		h.fails("6783")
	})
	t.Run("bridge is no bridge", func(t *testing.T) {
		newHost(t).fails("lo", "--weave-bridge", "lo")
	})
	t.Run("control socket is a file", func(t *testing.T) {
		h := newHost(t)
		h.fails("not a socket", "--http-addr", os.Args[0])
	})
	t.Run("no privileges", func(t *testing.T) {
		labtest.RequireUsers(t)
		h := newHost(t)
		weaver := labtest.PublicProgram(t, weaverPath(t))
		before := h.devices()
		cmd := h.Command(context.Background(), weaver, append(h.args, "--http-addr", "", "--db-prefix", "")...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		var stderr strings.Builder
		cmd.Stderr = &stderr
		require.ErrorContains(t, cmd.Run(), "exit status 1")
		require.Contains(t, stderr.String(), "this takes root")
		require.Equal(t, before, h.devices())
	})
}

const nobody = 65534 // the user and the group without any rights

// TestRefusedByPeer starts new peers with a different password, and with the name of a running peer.
func TestRefusedByPeer(t *testing.T) {
	t.Parallel()
	first, second := connected(t)
	daemon := first.start("--name", "0a:00:00:00:00:01", "--password", "open sesame")

	second.fails("password", "--name", "0a:00:00:00:00:02", "--password", "open barley", "10.0.0.1")
	second.fails("password", "--name", "0a:00:00:00:00:02", "10.0.0.1")
	second.fails("launch it with --name ", "--name", "0a:00:00:00:00:01", "--password", "open sesame", "10.0.0.1")

	require.NoError(t, daemon.Process.Signal(syscall.SIGTERM))
	require.NoError(t, daemon.Wait(), "it was not disturbed")
}

// TestAttachUnknown checks that attaching an invalid namespace is refused, and allocates nothing.
func TestAttachUnknown(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	daemon := h.start()
	socket := h.socket()
	for _, ns := range []string{"no-such", "/etc/passwd", "4194304"} {
		_, stderr, code := run(t, exec.Command(weaverPath(t), "attach", "--http-addr", socket, ns))
		require.NotZero(t, code)
		require.Contains(t, stderr, "no such network namespace")
	}
	stdout, _, code := run(t, exec.Command(weaverPath(t), "status", "--http-addr", socket))
	require.Zero(t, code)
	require.Contains(t, stdout, "Attached: 0")
	metrics := get(t, socket, "/metrics")
	require.Contains(t, metrics, "weave_max_ips 1.048576e+06")
	require.Contains(t, metrics, `weave_ips{state="local-used"} 0`)
	require.NoError(t, daemon.Process.Signal(syscall.SIGTERM))
	require.NoError(t, daemon.Wait())
	require.Equal(t, []string{"lo"}, h.devices(), "an unused bridge is removed")
}
