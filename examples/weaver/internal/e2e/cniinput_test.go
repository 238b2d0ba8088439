package e2e

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// utf16LE encodes a text in UTF-16 with a byte-order mark, as Windows does.
func utf16LE(text string) string {
	var b strings.Builder
	for _, unit := range utf16.Encode([]rune("\uFEFF" + text)) {
		b.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	return b.String()
}

// TestCNIStandardInput passes configurations in several encodings to the plugin. No daemon runs: if the plugin has parsed the
// configuration, its error contains the address of the control socket.
func TestCNIStandardInput(t *testing.T) {
	t.Parallel()
	dir := labtest.TempDir(t)
	dead := filepath.Join(dir, "dead")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: dead, Net: "unix"})
	require.NoError(t, err)
	l.SetUnlinkOnClose(false)
	require.NoError(t, l.Close())

	config := func(socket string) string {
		return `{"cniVersion": "1.0.0", "name": "pods", "type": "weaver", "socket": "` + socket + `"}`
	}
	none := filepath.Join(dir, "none")
	for name, tt := range map[string]struct{ stdin, says string }{
		"plain":              {config(none), none + ": there is no such socket"},
		"daemon has ended":   {config(dead), dead + ": the daemon that created the socket has stopped"},
		"byte-order mark":    {"\uFEFF" + config(none), none},
		"Windows line ends":  {strings.ReplaceAll(config(none), ", ", ",\r\n"), none},
		"UTF-16":             {utf16LE(config(none)), none},
		"URL":                {config("unix://" + none), none},
		"spaces":             {config(" " + none + " "), none},
		"relative path":      {config("none"), "want an absolute path or host:port"},
		"whole conflist":     {`{"cniVersion": "1.0.0", "name": "pods", "plugins": [` + config(none) + `]}`, "this is a list of plugins"},
		"no configuration":   {"", "network config"},
		"configuration cut":  {config(none)[:30], "network config"},
		"network with slash": {strings.Replace(config(none), "pods", "a/b", 1), "network name"},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.Command(weaverPath(t))
			cmd.Env = append(os.Environ(), "CNI_COMMAND=ADD", "CNI_CONTAINERID=c1", "CNI_NETNS=/none", "CNI_IFNAME=eth0", "CNI_PATH="+dir)
			cmd.Stdin = strings.NewReader(tt.stdin)
			stdout, stderr, code := run(t, cmd)
			require.NotZero(t, code)
			require.Empty(t, stderr)
			require.Contains(t, stdout, tt.says)
		})
	}
}
