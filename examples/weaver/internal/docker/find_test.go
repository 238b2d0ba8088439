package docker_test

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestNames tests answers in the format of Docker.
func TestNames(t *testing.T) {
	socket := filepath.Join(labtest.TempDir(t), "docker.sock")
	engine := docker.Engine{Host: "unix://" + socket}
	require.Empty(t, engine.Names(t.Context(), "a", "weave.local."), "without Docker")
	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	containers := map[string]string{
		"plain":  `{"Name":"/web","Config":{"Hostname":"0123456789ab","Domainname":""}}`,
		"domain": `{"Name":"/web","Config":{"Hostname":"db","Domainname":"weave.local"}}`,
		"whole":  `{"Name":"/web","Config":{"Hostname":"web.weave.local","Domainname":""}}`,
		"short":  `{"Id":"db0123456789abcdef","Name":"/db","Config":{}}`, // the ID begins with the name
		"other":  `{"Name":"/web","Config":{"Hostname":"db","Domainname":"example.com"}}`,
		"broken": `{`,
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, id, _ := strings.Cut(strings.TrimSuffix(r.URL.Path, "/json"), "/containers/")
		if containers[id] == "" {
			http.NotFound(w, r)
		}
		_, _ = fmt.Fprint(w, containers[id])
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	for id, want := range map[string][]string{
		"plain": {"web.weave.local"}, "domain": {"db.weave.local", "web.weave.local"}, "whole": {"web.weave.local"}, "short": {"db.weave.local"}, "other": {"web.weave.local"},
		"broken": nil, "unknown": nil, "": nil,
	} {
		require.Equal(t, want, engine.Names(t.Context(), id, "weave.local."), id)
	}
}
