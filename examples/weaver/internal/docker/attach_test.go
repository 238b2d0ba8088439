package docker

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	dockercontainer "github.com/moby/moby/api/types/container"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestExtraHosts reads a file /etc/hosts as Docker writes it. Linked containers that DNS does not know have an entry.
func TestExtraHosts(t *testing.T) {
	file := filepath.Join(t.TempDir(), "hosts")
	require.NoError(t, os.WriteFile(file, []byte(`127.0.0.1	localhost
172.17.0.1	outside
172.17.0.2	database 0123456789ab db
172.17.0.3	cache 123456789abc
172.17.0.4	beside 23456789abcd
172.17.0.5	named 3456789abcde
172.17.0.6	456789abcdef
`), 0o644))
	c := dockercontainer.InspectResponse{HostsPath: file, HostConfig: &dockercontainer.HostConfig{
		ExtraHosts: []string{"static:10.9.9.9", "outside:host-gateway", "six=[fd00::1]"}, Links: []string{"/db:/web/database", "/cache:/web/cache", "/beside:/web/beside", "/named:/web/named"},
	}}
	const proxied = `"Entrypoint":["/w/w"]},"Mounts":[{"Source":"/var/lib/weaver/w","Destination":"/w"}]}`
	answers := map[string]string{
		"cache":  `{"Config":{"Hostname":"cache","Domainname":"weave.local",` + proxied,
		"named":  `{"Config":{"Hostname":"other","Domainname":"weave.local",` + proxied,
		"beside": `{"Config":{"Hostname":"23456789abcd"}}`,
	}
	socket := filepath.Join(labtest.TempDir(t), "docker.sock")
	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, id, _ := strings.Cut(strings.TrimSuffix(r.URL.Path, "/json"), "/containers/")
		_, _ = io.WriteString(w, answers[id])
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	api, err := Dial("unix://" + socket)
	require.NoError(t, err)
	defer api.Close()
	want := []string{"static:10.9.9.9", "outside:172.17.0.1", "six:fd00::1", "database:172.17.0.2", "beside:172.17.0.4", "named:172.17.0.5"}
	w := &Watcher{Config: Config{Domain: "weave.local."}}
	w.api.Store(api)
	require.Equal(t, want, w.extraHosts(t.Context(), c))
	require.Equal(t, slices.Insert(want, 4, "cache:172.17.0.3"), new(Watcher).extraHosts(t.Context(), c), "without DNS")
}
