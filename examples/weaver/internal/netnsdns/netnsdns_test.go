package netnsdns

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

func TestFiles(t *testing.T) {
	etc := Etc(t.TempDir())
	read := func(file string) string {
		text, err := os.ReadFile(etc.path("web", file))
		require.NoError(t, err)
		return string(text)
	}
	att := api.Attachment{ID: "id", Resolver: netip.MustParseAddr("10.32.0.1"), Domain: "weave.local"}
	require.NoError(t, etc.Write("web", att))
	require.Contains(t, read(resolvConf), "\nnameserver 10.32.0.1\nsearch weave.local\n")
	require.NoFileExists(t, etc.path("web", nsswitch))

	fedora := "passwd: files\nhosts: files myhostname resolve [!UNAVAIL=return] dns\nrpc: files\n"
	require.NoError(t, os.WriteFile(filepath.Join(string(etc), nsswitch), []byte(fedora), 0o644))
	require.NoError(t, etc.Write("web", att))
	require.Contains(t, read(nsswitch), "\npasswd: files\nhosts: files dns\nrpc: files\n")

	require.NoError(t, etc.Remove("db", "i"))
	require.FileExists(t, etc.path("web", resolvConf))
	require.NoError(t, etc.Remove("", "id"))
	require.NoDirExists(t, etc.path("web", ""))

	require.NoError(t, etc.Write("web", att))
	require.NoError(t, os.WriteFile(etc.path("web", resolvConf), []byte("nameserver 192.0.2.53\n"), 0o644))
	require.ErrorContains(t, etc.Write("web", att), "already exists")
	require.NoError(t, etc.Remove("web", ""))
	require.Equal(t, "nameserver 192.0.2.53\n", read(resolvConf))
	require.NoFileExists(t, etc.path("web", nsswitch))
}
