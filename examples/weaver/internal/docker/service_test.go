package docker

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

func TestImageCannotChooseItsService(t *testing.T) {
	for imageLabels, want := range map[string]string{
		`{}`:                          "db",
		`{"overweave.service":"web"}`: "db",
		`{"overweave.service":"db"}`:  "",
	} {
		w, _ := newWatcher(t, func(r *http.Request) (string, error) {
			if !strings.HasSuffix(r.URL.Path, "/images/sha256:1/json") {
				return "", nil
			}
			return fmt.Sprintf(`{"Config":{"Labels":%s}}`, imageLabels), nil
		})
		var got []string
		w.Services = statusFunc(func(_, service string, _ api.Health) { got = append(got, service) })

		require.NoError(t, w.reportStatus(t.Context(), container.InspectResponse{
			ID: "c1", Name: "/job", Image: "sha256:1", State: &container.State{Running: true}, NetworkSettings: &container.NetworkSettings{},
			Config: &container.Config{Labels: map[string]string{serviceLabel: "db"}},
		}))
		require.Equal(t, []string{want}, got, imageLabels)
		require.Equal(t, want == "", strings.Contains(fmt.Sprint(w.Warnings()), "container job has no effect"), imageLabels)
	}
}
