package diagnosis

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"

	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
)

// Register adds the diagnostic routes to the daemon's API. Except for the bug report archive,
// responses are JSON with one value per line.
func (s *Service) Register(mux *http.ServeMux) {
	mux.HandleFunc("GET /host", func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(s.Describe()) })
	mux.HandleFunc("GET /archive", s.serveReport)
	mux.HandleFunc("GET /neighbours", func(w http.ResponseWriter, r *http.Request) { _ = json.NewEncoder(w).Encode(s.Neighbours(r.Context())) })
	mux.HandleFunc("GET /events", func(w http.ResponseWriter, r *http.Request) {
		after := s.events.Last()
		if text := r.FormValue("after"); text != "" {
			var err error
			if after, err = strconv.ParseUint(text, 10, 64); err != nil {
				http.Error(w, fmt.Sprintf("invalid event ID in after=%q", text), http.StatusBadRequest)
				return
			}
		}
		httpapi.Stream(w, func(send func(any) error) error {
			return s.events.Watch(r.Context(), after, func(list []events.Event) error {
				for _, e := range list {
					if err := send(e); err != nil {
						return err
					}
				}
				return nil
			})
		})
	})
	mux.HandleFunc("GET /topology", func(w http.ResponseWriter, r *http.Request) {
		httpapi.Stream(w, func(send func(any) error) error {
			return s.collector.Watch(r.Context(), func(u topology.Update) error { return send(u) })
		})
	})
}
