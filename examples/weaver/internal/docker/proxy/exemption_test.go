package proxy

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// created returns the container that Docker makes of a request that has passed the proxy.
func created(t *testing.T, request, imageID string, imageLabels map[string]string) container.InspectResponse {
	var body map[string]any
	require.NoError(t, decode([]byte(request), &body))
	require.NoError(t, object(body).setExemptions(imageID, imageLabels))

	rewritten, err := json.Marshal(body)
	require.NoError(t, err)
	config := &container.Config{Labels: maps.Clone(imageLabels)} // the request's labels replace these
	require.NoError(t, json.Unmarshal(rewritten, config))
	return container.InspectResponse{Image: imageID, Config: config}
}

func TestExemptions(t *testing.T) {
	exempt := func(c container.InspectResponse) string {
		settings, err := Exemptions(c)
		require.NoError(t, err)
		return fmt.Sprint(settings)
	}

	router := created(t, `{"labels":{"overweave.router":"1","overweave.allow-address":"10.32.0.9"}}`, "sha256:1", nil)
	require.Equal(t, "{true [10.32.0.9/32]}", exempt(router))

	onlyRouter := created(t, `{"Labels":{"overweave.router":"true"}}`, "sha256:1", nil)
	require.Equal(t, "{true []}", exempt(onlyRouter))
	require.NotContains(t, onlyRouter.Config.Labels, exemption.AllowAddressKey)

	committed := router.Config.Labels
	heir := created(t, `{}`, "sha256:2", committed)
	require.Equal(t, "{false []}", exempt(heir))
	require.Equal(t, "{false [10.32.0.8/32]}", exempt(created(t, `{"Labels":{"overweave.allow-address":"10.32.0.8"}}`, "sha256:2", committed)))

	recreation, err := json.Marshal(heir.Config)
	require.NoError(t, err)
	require.Equal(t, "{false []}", exempt(created(t, string(recreation), "sha256:2", committed)))

	for _, labels := range []map[string]string{committed, {exemption.RouterKey: "true"}} {
		withoutProxy := container.InspectResponse{Image: "sha256:2", Config: &container.Config{Labels: labels}}
		settings, err := Exemptions(withoutProxy)
		require.ErrorIs(t, err, errNotAsked)
		require.Zero(t, settings)
	}
}

func TestImageCannotAttachItself(t *testing.T) {
	c := container.InspectResponse{
		Config: &container.Config{Entrypoint: []string{wait.Path}},
		Mounts: []container.MountPoint{{Type: mount.TypeBind, Source: "/var/lib/docker/volumes/1/_data", Destination: wait.Dir}},
	}
	require.True(t, Made(c))

	c.Mounts[0].Type = mount.TypeVolume // from the instruction VOLUME
	require.False(t, Made(c))
}
