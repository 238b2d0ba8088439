package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

// TestCommandsAcceptTheSameNames gives each command that takes a container every kind of name.
func TestCommandsAcceptTheSameNames(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start("--mode", "bridge", "--flow-records", "--resolv-conf", os.DevNull)
	client, web := h.container("client"), h.container("web")
	h.attach(api.AttachRequest{ID: "client", NetNS: client.Path()})
	request := api.AttachRequest{ID: "0123456789abcdef", NetNS: web.Path(), Names: []string{"web", "www"}}
	att := h.attach(request)
	addr := att.Addresses[0].Addr()
	servePage(t, web, "web")
	process := web.Command(t.Context(), "sleep", "1000") // ps finds only the namespaces that have a process or a name
	require.NoError(t, process.Start())
	t.Cleanup(func() { _ = process.Wait() })
	waitFor(t, func() bool {
		requireReach(t, client, web, addr)
		return strings.Contains(h.says("flows", "--to", "web"), "client")
	})

	names := []string{addr.String(), "01234567", web.Path(), "www", "WWW.weave.local."}
	for _, name := range names {
		require.Contains(t, h.says("inspect", name), request.ID)
		require.Contains(t, h.says("trace", "client", name+":80"), "web ("+addr.String(), name)
		require.Contains(t, h.says("flows", "--to", name), "client", name)
		require.Contains(t, h.inside("ps", "--json", name), att.MAC, name)
	}
	h.inside("dns-add", "01234567", "--name", "added")
	require.Contains(t, h.names(), "added.weave.local. "+request.ID)

	h.refuses("no host has a container", "trace", "web.nonsense", "client")
	h.refuses("is not attached", "inspect", "web.nonsense")
	h.refuses("is not attached", "detach", "web.nonsense")
	require.Empty(t, h.says("flows", "--json", "web.nonsense"))

	request.Addresses = att.Addresses
	h.refuses("www is only a DNS name of "+request.ID, "detach", "www")
	for _, name := range names[:3] {
		h.says("detach", name)
		require.Len(t, h.report().Attachments, 1, name)
		h.attach(request)
	}
	h.attach(api.AttachRequest{ID: "replica", NetNS: h.container("replica").Path(), Names: []string{"www"}})
	h.refuses("matches several containers", "detach", "www")
}

// TestAddedNameEndsWithItsAttachment names a namespace by its path, from which its attachment's ID cannot be derived.
func TestAddedNameEndsWithItsAttachment(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start("--mode", "bridge", "--resolv-conf", os.DevNull)
	web := h.container("web")
	h.attach(api.AttachRequest{ID: "custom", NetNS: web.Path()})

	h.refuses("run the command in the daemon's network namespace", "dns-add", "custom", "--name", "outside")

	h.inside("dns-add", web.Path(), "--name", "first")
	h.inside("dns-add", "custom", "--name", "second")
	require.Contains(t, h.names(), "first.weave.local. custom")

	h.inside("dns-remove", web.Path(), "--name", "second")
	require.NotContains(t, h.names(), "second.weave.local. custom")

	h.says("detach", "custom")
	require.Empty(t, h.names())
}
