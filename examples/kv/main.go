// Command kv is a replicated key-value service. Every peer holds all keys and serves them over HTTP.
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value for all peers
//	kv -listen 127.0.0.1:7001 -http 127.0.0.1:8001
//	kv -listen 127.0.0.1:7002 -http 127.0.0.1:8002 127.0.0.1:7001
//
//	curl -X PUT -d blue '127.0.0.1:8001/colour?ttl=1h'
//	curl 127.0.0.1:8002/colour
//	curl 127.0.0.1:8002/
//	curl -X DELETE 127.0.0.1:8002/colour
//
// Anybody who reaches the address of -http can change all keys. Without that flag, kv serves only its own
// user, on a Unix socket in the working directory:
//
//	curl --unix-socket kv.sock http://kv/colour
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/internal/member"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func main() { member.Main("kv", run) }

func run(ctx context.Context, args []string, _ io.Writer) error {
	config, server := mesh.Config{Name: peer.Random()}, &http.Server{ReadTimeout: time.Minute}
	flags := flag.NewFlagSet("kv", flag.ContinueOnError)
	flags.TextVar(&config.Listen, "listen", netip.MustParseAddrPort("127.0.0.1:7001"), "`address` for other peers")
	httpAddr := flags.String("http", "", "TCP `address` for HTTP clients of any user (default: the private socket kv.sock)")
	if err := flags.Parse(args); err != nil {
		return err
	}
	config.Targets = flags.Args()

	password, err := member.Password()
	if err != nil {
		return err
	}
	config.Password = password

	router, err := mesh.New(config)
	if err != nil {
		return err
	}
	m, err := gossip.NewMap(gossip.MapConfig{Bus: router, Channel: "kv"})
	if err != nil {
		return err
	}

	clients, err := listen(*httpAddr)
	if err != nil {
		return err
	}
	defer clients.Close()

	server.Handler = handler(m)
	return member.Run(ctx, router, func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		g.Go(func() error { return m.Run(ctx) })
		g.Go(func() error { <-ctx.Done(); return server.Close() })
		g.Go(func() error {
			if err := m.WaitSync(ctx); err != nil { // otherwise existing keys would be "not found"
				return err
			}
			return server.Serve(clients)
		})
		return g.Wait()
	})
}

// listen listens on a TCP address or, if that is empty, on a socket that other users cannot open.
func listen(address string) (net.Listener, error) {
	if address != "" {
		return net.Listen("tcp", address)
	}

	const path = "kv.sock"
	if conn, err := net.Dial("unix", path); err == nil {
		conn.Close()
		return nil, fmt.Errorf("listen on %s: another peer runs in this directory", path)
	}
	_ = os.Remove(path) // left by a crash

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	return l, os.Chmod(path, 0o600)
}

func handler(m *gossip.Map) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, f func(w http.ResponseWriter, r *http.Request, key string) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := f(w, r, r.PathValue("key")); err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
			}
		})
	}
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		for key := range m.All() {
			fmt.Fprintln(w, key)
		}
	})
	mux.HandleFunc("GET /{key}", func(w http.ResponseWriter, r *http.Request) {
		if value, ok := m.Get(r.PathValue("key")); ok {
			_, _ = w.Write(value)
		} else {
			http.NotFound(w, r)
		}
	})
	handle("PUT /{key}", func(w http.ResponseWriter, r *http.Request, key string) error {
		value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
		if err != nil {
			return err
		}
		if !r.URL.Query().Has("ttl") {
			return m.Set(key, value)
		}
		ttl, err := time.ParseDuration(r.URL.Query().Get("ttl"))
		if err != nil {
			return err
		}
		return m.Set(key, value, gossip.WithTTL(ttl))
	})
	handle("DELETE /{key}", func(_ http.ResponseWriter, _ *http.Request, key string) error { return m.Delete(key) })
	return mux
}
