// Command raft is a key-value store that three replicas keep consistent with hashicorp/raft. The
// replicas find each other by one DNS name, and talk only over the mesh. They may therefore change their
// IP addresses, and they work around a broken link via the third replica.
//
//	export KV_PASSWORD=...
//	raft -id kv-0 -dir /var/lib/kv kv.example.com    # and kv-1 and kv-2 on two other hosts
//
//	alias kv='curl --unix-socket /var/lib/kv/kv-0.sock'
//	kv -X PUT -d blue http://kv/colour
//	kv http://kv/colour
//	kv 'http://kv/colour?stale'
//	kv -X DELETE http://kv/colour
//
// Only the replica's user can open that socket. The flag -http replaces it with a TCP address, at which
// anybody can change all keys.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/overweave/overweave/mesh"
)

// config describes one replica.
type config struct {
	dir      string
	httpAddr string
	replicas []raft.ServerID // sorted, and the same on all replicas
	mesh     mesh.Config
	raft     *raft.Config
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	c, err := parseConfig(os.Args[1:], os.Getenv("KV_PASSWORD"))
	if err != nil {
		return err
	}
	r, err := openReplica(c)
	if err != nil {
		return err
	}
	clients, err := listenForClients(c)
	if err != nil {
		return err
	}
	return r.run(ctx, clients)
}

// listenForClients listens on the configured TCP address, or on a socket that other users cannot open.
func listenForClients(c config) (net.Listener, error) {
	if c.httpAddr != "" {
		return net.Listen("tcp", c.httpAddr)
	}

	path := filepath.Join(c.dir, string(c.raft.LocalID)+".sock")
	_ = os.Remove(path) // left by a crash; the lock on the log has ruled out a second process

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	return l, os.Chmod(path, 0o600)
}

func parseConfig(args []string, password string) (config, error) {
	c := config{raft: raft.DefaultConfig()}
	flags := flag.NewFlagSet("raft", flag.ExitOnError)
	id := flags.String("id", "", "`ID` of this replica")
	replicas := flags.String("replicas", "kv-0,kv-1,kv-2", "`IDs` of all replicas")
	flags.StringVar(&c.dir, "dir", "data", "`directory` in which each replica keeps a subdirectory")
	flags.StringVar(&c.httpAddr, "http", "", "TCP `address` for HTTP clients of any user (default: the private socket DIR/ID.sock)")
	flags.TextVar(&c.mesh.Listen, "listen", netip.MustParseAddrPort("[::]:6783"), "`address` for other replicas")
	_ = flags.Parse(args) // exits on an error

	for field := range strings.FieldsSeq(strings.ReplaceAll(*replicas, ",", " ")) {
		c.replicas = append(c.replicas, raft.ServerID(field))
	}
	slices.Sort(c.replicas)

	c.raft.LocalID = raft.ServerID(*id)
	c.raft.LogLevel = "INFO"
	if !slices.Contains(c.replicas, c.raft.LocalID) {
		return c, fmt.Errorf("invalid -id %q (valid: %s)", *id, *replicas)
	}
	if password == "" {
		return c, errors.New("KV_PASSWORD is not set; give all replicas the same password")
	}

	c.mesh.Name = peerName(c.raft.LocalID)
	c.mesh.Nickname = *id
	c.mesh.Targets = flags.Args()
	c.mesh.Password = []byte(password)
	c.mesh.Log = slog.Default()

	// The mesh should route around a silent link before a follower gives up on its leader.
	c.mesh.FailureTimeout = c.raft.HeartbeatTimeout
	return c, nil
}
