package flowrecords

import (
	"context"
	"net/http"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/fastdp/flowlog"
)

func (f *Feature) addRoutes(mux *http.ServeMux) {
	cluster := f.cluster()
	route := func(path string, serve func(http.ResponseWriter, *http.Request, flows.Filter)) {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
			switch filter, err := flows.ParseFilter(r.URL.Query()); {
			case err != nil:
				http.Error(w, "invalid request: "+err.Error(), http.StatusBadRequest)
			case !f.cfg.Enabled():
				http.Error(w, "flow records are off on this host; start the daemon with --flow-records", http.StatusUnprocessableEntity)
			default:
				filter.Containers = f.containers(filter.From, filter.To, filter.With)
				serve(w, r, filter)
			}
		})
	}
	for path, query := range map[string]func(context.Context, flows.Filter) flows.Result{
		flows.RecordsPath: cluster.Records,
		flows.EdgesPath:   cluster.Edges,
		flows.RulesPath: func(ctx context.Context, filter flows.Filter) flows.Result {
			return cluster.Rules(ctx, filter, f.existingRules())
		},
	} {
		route(path, func(w http.ResponseWriter, r *http.Request, filter flows.Filter) {
			var result flows.Result
			httpapi.WhileWaiting(w, r, func() string { return "the other hosts" }, func() { result = query(r.Context(), filter) })
			httpapi.WriteJSON(w, result)
		})
	}
	route(flows.FollowPath, func(w http.ResponseWriter, r *http.Request, filter flows.Filter) {
		httpapi.Stream(w, func(send func(any) error) error {
			return cluster.Follow(r.Context(), filter, func(result flows.Result) error { return send(result) })
		})
	})
}

// containers returns the value of [flows.Filter.Containers] for the names in a filter.
func (f *Feature) containers(names ...string) map[string][]flowlog.Endpoint {
	if names = slices.DeleteFunc(names, func(name string) bool { return name == "" }); len(names) == 0 {
		return nil
	}
	report, found := f.core.ReportOf(match.Query(names...)), map[string][]flowlog.Endpoint{}
	for _, name := range names {
		add := func(addr netip.Addr) {
			found[name] = append(found[name], flowlog.Endpoint{Addr: addr, Identity: f.directory.lookup(addr).Identity})
		}
		for _, att := range match.Attachments(report, name) {
			for _, prefix := range att.Addresses {
				add(prefix.Addr())
			}
		}
		for _, record := range match.Records(report, name) { // of the containers on other hosts too
			add(record.Addr)
		}
	}
	return found
}
