package resolvconf

import (
	"net/netip"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

var server = netip.MustParseAddr("10.32.0.1")

func withNSSwitch(text string) fstest.MapFS {
	return fstest.MapFS{"nsswitch.conf": {Data: []byte(text)}}
}

func TestFiles(t *testing.T) {
	files, err := Files(fstest.MapFS{}, server, "weave.local")
	require.NoError(t, err)
	require.Equal(t, map[string][]byte{"resolv.conf": []byte("nameserver 10.32.0.1\nsearch weave.local\n")}, files)

	for line, replaced := range map[string]bool{
		"hosts: files dns":                                      false,
		"hosts: files dns myhostname # resolve":                 false,
		"# hosts: resolve":                                      false,
		"hosts: files myhostname resolve [!UNAVAIL=return] dns": true,
		" hosts :resolve[!UNAVAIL=return]dns":                   true,
		"hosts: files mdns4_minimal [NOTFOUND=return] dns":      true,
		"hosts: files # dns":                                    true,
	} {
		files, err := Files(withNSSwitch("passwd: files\n"+line+"\nrpc: files\n"), server, "")
		require.NoError(t, err)
		want := map[string][]byte{"resolv.conf": []byte("nameserver 10.32.0.1\n")}
		if replaced {
			want["nsswitch.conf"] = []byte("passwd: files\nhosts: files dns\nrpc: files\n")
		}
		require.Equal(t, want, files, line)
	}

	_, err = Files(fstest.MapFS{}, netip.Addr{}, "")
	require.ErrorContains(t, err, "no name server")
	_, err = Files(fstest.MapFS{}, server, "local\nnameserver 192.0.2.1")
	require.ErrorContains(t, err, "invalid domain")
}

// FuzzFiles checks that a replaced nsswitch.conf needs no further replacement.
func FuzzFiles(f *testing.F) {
	f.Add("hosts: resolve [!UNAVAIL=return] dns\nhosts: files\n")
	f.Fuzz(func(t *testing.T, nsswitch string) {
		files, err := Files(withNSSwitch(nsswitch), server, "")
		require.NoError(t, err)
		files, err = Files(withNSSwitch(string(files["nsswitch.conf"])), server, "")
		require.NoError(t, err)
		require.Len(t, files, 1)
	})
}
