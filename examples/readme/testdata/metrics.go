package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/metrics"
)

func main() {
	router, err := mesh.New(mesh.Config{Name: name, Password: password})
	check(err)
	_, err = gossip.NewMap(gossip.MapConfig{Bus: router, Channel: "services"})
	check(err)
	// readme_test.go inserts the example from the documentation here.
	response := httptest.NewRecorder()
	http.DefaultServeMux.ServeHTTP(response, httptest.NewRequest("GET", "/metrics", nil))
	for line := range strings.Lines(response.Body.String()) {
		if strings.HasPrefix(line, `mesh_channels_sent_bytes_total{channel="services"}`) {
			fmt.Print(line)
		}
	}
}
