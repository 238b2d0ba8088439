package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"

	"github.com/hashicorp/raft"

	"github.com/overweave/overweave/mesh"
)

const maxValue = 256 << 10

// serve serves HTTP until ctx is done.
func serve(ctx context.Context, l net.Listener, h http.Handler) error {
	server := &http.Server{Handler: h, ReadTimeout: timeout, IdleTimeout: 2 * timeout}
	context.AfterFunc(ctx, func() { _ = server.Close() })

	err := server.Serve(l)
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// forwardingHandler serves clients. On a follower, it forwards their requests to the leader over the mesh.
func (r *replica) forwardingHandler() http.Handler {
	local := r.localHandler()
	transport := &http.Transport{
		DialContext:           r.router.DialContext,
		ResponseHeaderTimeout: timeout,
		IdleConnTimeout:       timeout,
	}

	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if r.raft.State() == raft.Leader || isStaleRead(req) {
			local.ServeHTTP(w, req)
			return
		}

		_, leader := r.raft.LeaderWithID()
		if leader == "" {
			http.Error(w, "no leader; a majority of the replicas must be connected", http.StatusServiceUnavailable)
			return
		}

		addr := mesh.StreamAddr{Peer: peerName(leader), Service: httpService}
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr.Host()})
		proxy.Transport = transport
		proxy.ServeHTTP(w, req)
	})
}

// localHandler never forwards, so a request cannot loop between replicas that disagree about the leader.
func (r *replica) localHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{key}", r.read)
	mux.HandleFunc("PUT /{key}", r.write)
	mux.HandleFunc("DELETE /{key}", r.write)
	return mux
}

// isStaleRead reports whether the client accepts this replica's value, which may be outdated.
func isStaleRead(req *http.Request) bool {
	return req.Method == http.MethodGet && req.URL.Query().Has("stale")
}

func (r *replica) read(w http.ResponseWriter, req *http.Request) {
	// The barrier proves that this replica is still the leader, and has applied all acknowledged writes.
	if !isStaleRead(req) {
		if err := r.raft.Barrier(timeout).Error(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
	}

	value, ok := r.store.get(req.PathValue("key"))
	if !ok {
		http.NotFound(w, req)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(value)
}

// write responds once a majority has the command on disk. After an error, the command may still take effect.
func (r *replica) write(w http.ResponseWriter, req *http.Request) {
	value, err := io.ReadAll(http.MaxBytesReader(w, req.Body, maxValue))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	c := command{op: opPut, key: req.PathValue("key"), value: value}
	if req.Method == http.MethodDelete {
		c = command{op: opDelete, key: c.key}
	}
	if err := r.raft.Apply(c.encode(), timeout).Error(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}
