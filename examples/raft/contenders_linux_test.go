package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

// A contender connects three replicas. Unless cuttable is set, it uses its sockets without a wrapper.
type contender func(b *testing.B, n *network, cuttable bool) []raft.StreamLayer

// overMesh uses the example's transport.
func overMesh(b *testing.B, n *network, cuttable bool) (layers []raft.StreamLayer) {
	var routers []*mesh.Router
	var targets []string
	for i := range 3 {
		c := testConfig(b, i, n.assign(i)).mesh
		c.Targets = targets
		targets = append(targets, c.Listen.String())
		if cuttable {
			c.Network = n
		}

		router, err := mesh.New(c)
		require.NoError(b, err)
		listener, err := router.Listen(raftService)
		require.NoError(b, err)
		go func() { _ = router.Run(b.Context()) }()
		eventually(b, "the router listens", func() bool { return router.Addr().IsValid() })

		routers = append(routers, router)
		layers = append(layers, streamLayer{listener, router})
	}

	for _, router := range routers {
		eventually(b, "the mesh is complete", func() bool { return fullyConnected(router) })
	}
	return layers
}

// overTLS uses TCP with mutual TLS 1.3.
func overTLS(b *testing.B, n *network, cuttable bool) (layers []raft.StreamLayer) {
	config := tlsConfig(b)
	for i := range 3 {
		addr := n.assign(i)
		listener, err := tls.Listen("tcp", addr.String(), config)
		require.NoError(b, err)

		dial := func(to netip.AddrPort, timeout time.Duration) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(b.Context(), timeout)
			defer cancel()
			conn, err := n.Dial(ctx, addr.Addr(), to)
			if err != nil {
				return nil, err
			}
			context.AfterFunc(b.Context(), func() { _ = conn.Close() })

			if cuttable {
				return tls.Client(conn, config), nil
			}
			return tls.Client(conn.(*cuttableConn).Conn, config), nil
		}
		layers = append(layers, tlsLayer{listener, dial})
	}
	return layers
}

type tlsLayer struct {
	net.Listener
	dial func(netip.AddrPort, time.Duration) (net.Conn, error)
}

func (l tlsLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return l.dial(netip.MustParseAddrPort(string(to)), timeout)
}

// tlsConfig returns a configuration for both ends, with a self-signed certificate.
func tlsConfig(b *testing.B) *tls.Config {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(b, err)
	template := &x509.Certificate{DNSNames: []string{dnsName}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(b, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(b, err)

	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		ServerName:   dnsName,
		RootCAs:      pool,
		ClientCAs:    pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}
}

// A medium is where a replica keeps its log.
type medium string

const (
	disk   medium = "disk"   // as in the example, with fsync
	memory medium = "memory" // no fsync hides the cost of the transport
)

func (m medium) open(b *testing.B) (raft.LogStore, raft.StableStore) {
	if m == memory {
		log := raft.NewInmemStore()
		return log, log
	}

	log, err := raftboltdb.NewBoltStore(filepath.Join(b.TempDir(), "raft.db"))
	require.NoError(b, err)
	b.Cleanup(func() { _ = log.Close() })
	return log, log
}

// A group is a Raft cluster with the example's settings and state machine, but without HTTP.
type group []*raft.Raft

func startGroup(b *testing.B, layers []raft.StreamLayer, m medium) (g group) {
	var configs []*raft.Config
	var members raft.Configuration
	for i, layer := range layers {
		c := testConfig(b, i, netip.MustParseAddrPort("127.0.0.1:0")).raft
		configs = append(configs, c)
		address := raft.ServerAddress(layer.Addr().String())
		members.Servers = append(members.Servers, raft.Server{ID: c.LocalID, Address: address})
	}

	for i, layer := range layers {
		log, stable := m.open(b)
		transport := raft.NewNetworkTransport(layer, pooledStreams, timeout, io.Discard)
		r, err := raft.NewRaft(configs[i], newStore(), log, stable, raft.NewInmemSnapshotStore(), transport)
		require.NoError(b, err)
		b.Cleanup(func() { _ = r.Shutdown().Error() })
		require.NoError(b, r.BootstrapCluster(members).Error())
		g = append(g, r)
	}
	return g
}

// settle waits until there is a leader whose whole log all replicas have applied, and returns its index.
func (g group) settle(b *testing.B) (leader int) {
	eventually(b, "the replicas agree", func() bool {
		leader = slices.IndexFunc(g, func(r *raft.Raft) bool { return r.State() == raft.Leader })
		behind := func(r *raft.Raft) bool { return r.AppliedIndex() < g[leader].LastIndex() }
		return leader >= 0 && !slices.ContainsFunc(g, behind)
	})
	return leader
}
