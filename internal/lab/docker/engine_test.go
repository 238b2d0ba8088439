//go:build docker

package docker_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// TestEngine runs a container with each engine.
func TestEngine(t *testing.T) {
	for g, version := range map[docker.Generation]string{docker.Old: "1.41", docker.Current: "1.54"} {
		t.Run(string(g), func(t *testing.T) {
			l := labtest.New(t)
			if err := g.Missing(); err != nil {
				labtest.Unavailable(t, err)
			}
			labHost, err := l.Host("a")
			require.NoError(t, err)
			h, err := docker.NewHost(labHost, g, labtest.TempDir(t))
			require.NoError(t, err)
			defer func() { require.NoError(t, h.Close()) }()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			require.NoError(t, h.StartEngine(ctx))
			out, err := h.Command(ctx, "docker", "version", "--format", "{{.Server.APIVersion}}").Output()
			require.NoError(t, err)
			require.Equal(t, version, strings.TrimSpace(string(out)))
			out, err = h.Command(ctx, "docker", "run", "--rm", "--hostname", "there", docker.Image, "hostname").CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.Equal(t, "there\n", string(out))
		})
	}
}
