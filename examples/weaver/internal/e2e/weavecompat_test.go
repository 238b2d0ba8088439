package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestWeaveFindsDaemon uses the weave command with a daemon that serves only its control socket.
func TestWeaveFindsDaemon(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--http-addr=127.0.0.1:9", "--name=::1")
	require.Contains(t, h.output("status"), "Service: router")
	require.Equal(t, "00:00:00:00:00:01", h.output("report", "-f", "{{.Router.Name}}"))
}

func TestWeaveLenientArguments(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--dns-listen-address=127.0.0.1:5353")
	require.Equal(t, h.output("dns-args"), h.output("dns-args", "--name", "c1", "-h", "c1.weave.local"))
	require.Equal(t, "10.2.1.0", h.attachNew("a", "10.2.1.0/24"))
	require.Equal(t, "10.2.1.1", h.attachNew("b", "10.2.1.1/24"))
	waitFor(t, func() bool { return h.reaches("b", "10.2.1.0") })
}

// TestWeaveNamedExecutable starts the relay as a daemon does whose executable is named weave.
func TestWeaveNamedExecutable(t *testing.T) {
	t.Parallel()
	require.Contains(t, newCLIHost(t).output("docker-plugin", "--help"), "--plugin-mesh-socket")
}

// TestCNIPlainHost calls the plugin by Weave Net's names on a host that has not been exposed.
func TestCNIPlainHost(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	call := func(plugin, command, container, netns, keys string) string {
		socket, err := json.Marshal(filepath.Join(h.dir, "weave", "weaver.sock"))
		require.NoError(t, err)
		cmd := h.Command(t.Context(), os.Args[0])
		cmd.Args[0] = plugin
		cmd.Env = append(os.Environ(), "CNI_COMMAND="+command, "CNI_CONTAINERID="+container, "CNI_NETNS="+netns, "CNI_IFNAME=eth0", "CNI_PATH=/")
		cmd.Stdin = strings.NewReader(`{"name":"weave","type":"weave-net","socket":` + string(socket) + keys + `}`)
		var stdout strings.Builder
		cmd.Stdout, cmd.Stderr = &stdout, os.Stderr
		require.NoError(t, cmd.Run(), &stdout)
		return strings.Join(strings.Fields(stdout.String()), "")
	}
	for id, version := range map[string]string{"a": "", "b": `,"cniVersion":"0.2.0"`} {
		result := call("weave-net", "ADD", id, h.container(id).Path(), version)
		require.Contains(t, result, `"ip4":`)
		require.Contains(t, result, `"gateway":"10.32.0.1"`)
	}
	c := h.container("c").Path()
	result := call("weave-net", "ADD", "c", c, `,"cniVersion":"0.3.0","ipam":{"routes":[{"dst":"10.99.0.0/16"}]}`)
	require.Contains(t, result, `"routes":[{"dst":"10.99.0.0/16"}]`)

	const subnet = `,"cniVersion":"1.0.0","ipam":{"type":"weave-ipam","subnet":"10.33.0.0/24"}`
	for _, id := range []string{"d", "e"} { // the second container gets the released address
		require.Contains(t, call("weave-ipam", "ADD", id, c, subnet), `"address":"10.33.0.1/24"`)
		call("weave-ipam", "CHECK", id, c, subnet)
		call("weave-ipam", "DEL", id, c, subnet)
		call("weave-ipam", "DEL", id, c, subnet)
	}
}
