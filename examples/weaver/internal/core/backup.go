package core

import (
	"cmp"
	"context"
	"errors"
	"net/http"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/backup"
)

func (s controlAPI) backupRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST /export", Handle(s.export, func(struct{}) string { return "the other hosts" }))
	mux.HandleFunc("POST /apply", Handle(s.apply, s.applyWaitsFor))
}

func (s controlAPI) export(ctx context.Context, _ struct{}) (backup.Cluster, error) {
	return s.Node.Export(ctx)
}

func (s controlAPI) apply(ctx context.Context, r api.ApplyRequest) (api.ApplyResponse, error) {
	results, err := s.Node.Apply(ctx, r.Cluster, r.Options)
	if invalid, ok := errors.AsType[*backup.FieldError](err); ok {
		return api.ApplyResponse{Invalid: invalid}, nil
	}
	return api.ApplyResponse{Results: results}, err
}

func (s controlAPI) applyWaitsFor(api.ApplyRequest) string {
	const usual = "the other hosts and the disk"
	if s.IPAM == nil {
		return usual
	}

	st := s.IPAM.Status()
	if st.NotGiving == "" {
		return cmp.Or(s.missingHosts(st), usual)
	}
	return cmp.Or(s.missingHosts(st), "other peers: "+st.NotGiving)
}
