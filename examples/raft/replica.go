package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh"
)

const (
	timeout       = 10 * time.Second // for one exchange with a replica or a client
	pooledStreams = 3                // idle streams that Raft keeps to each replica
	keptSnapshots = 2
)

// A replica is one member of the Raft cluster.
type replica struct {
	router    *mesh.Router
	forwarded net.Listener // for the HTTP requests that followers forward
	log       *raftboltdb.BoltStore
	raft      *raft.Raft
	store     *store
}

// openReplica loads the state of a replica and starts Raft. The caller must call run.
func openReplica(c config) (*replica, error) {
	router, err := mesh.New(c.mesh)
	if err != nil {
		return nil, err
	}
	forwarded, err := router.Listen(httpService)
	if err != nil {
		return nil, err
	}
	listener, err := router.Listen(raftService)
	if err != nil {
		return nil, err
	}

	dir := filepath.Join(c.dir, string(c.raft.LocalID))
	snapshots, err := raft.NewFileSnapshotStore(dir, keptSnapshots, c.raft.LogOutput) // creates dir
	if err != nil {
		return nil, err
	}
	log, err := raftboltdb.New(raftboltdb.Options{
		Path:        filepath.Join(dir, "raft.db"),
		BoltOptions: &bbolt.Options{Timeout: time.Second}, // another process may hold the lock
	})
	if err != nil {
		return nil, fmt.Errorf("open and lock the log in %s: %w", dir, err)
	}

	r := &replica{router: router, forwarded: forwarded, log: log, store: newStore()}
	transport := raft.NewNetworkTransport(streamLayer{listener, router}, pooledStreams, timeout, c.raft.LogOutput)

	// All replicas write the same initial configuration, whichever peers they can reach. A partition at
	// the first start therefore cannot create two clusters. After a restart, Raft keeps its state.
	err = raft.BootstrapCluster(c.raft, log, log, snapshots, transport, voters(c.replicas))
	if err == nil || errors.Is(err, raft.ErrCantBootstrap) {
		r.raft, err = raft.NewRaft(c.raft, r.store, log, log, snapshots, transport)
	}
	if err != nil {
		return nil, errors.Join(err, transport.Close(), log.Close())
	}
	return r, nil
}

func voters(ids []raft.ServerID) (c raft.Configuration) {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{ID: id, Address: raftAddress(id)})
	}
	return c
}

// run serves the clients and the other replicas until ctx is done, and then closes the replica.
func (r *replica) run(ctx context.Context, clients net.Listener) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return r.router.Run(ctx) })
	g.Go(func() error { return serve(ctx, clients, r.forwardingHandler()) })
	g.Go(func() error { return serve(ctx, r.forwarded, r.localHandler()) })

	<-ctx.Done()
	return errors.Join(r.raft.Shutdown().Error(), g.Wait(), r.log.Close())
}
