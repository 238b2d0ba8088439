// Command containers is a complete overlay daemon for network namespaces, with names, isolated networks and
// services. It can form a cluster with weaver. Run it as root on each host, with the address of another host:
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value on all hosts
//	containers 192.0.2.1
//
// It keeps its files and the control socket in the working directory. The network and the service are optional:
//
//	ip netns add web1
//	curl --unix-socket containers.sock -X PUT 'http://host/web1?netns=web1&network=shop&service=web'
//	curl --unix-socket containers.sock http://host/   # the status, with the resolver of each workload
//	curl --unix-socket containers.sock -X DELETE http://host/web1
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Getenv("PASSWORD")); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, peers []string, password string) error {
	plaintext := password == "" && os.Getenv("WEAVER_INSECURE") == "1" // for test labs; any host can join
	if password == "" && !plaintext {
		return errors.New("PASSWORD is not set; give all hosts the same random password")
	}

	_ = os.Link("containers.db", "ipam.db") // the allocator's file of earlier releases, if there is one
	n, err := node.Join(ctx, node.Config{Dir: ".", Peers: peers, Password: password, Plaintext: plaintext, Log: slog.Default()})
	if err != nil {
		return err
	}
	defer n.Close() // the containers stay attached

	http.HandleFunc("PUT /{id}", handle(func(w http.ResponseWriter, r *http.Request) error {
		id := r.PathValue("id")
		request := node.Request{ID: id, Names: []string{id}, NetNS: r.FormValue("netns"), Network: r.FormValue("network"), Service: r.FormValue("service")}
		request.TAP = r.Form.Has("tap") // for a virtual machine, instead of netns
		if request.Network != "" {
			if _, err := n.Parts().Networks.Create(r.Context(), network.Network{Name: request.Network}); err != nil {
				return err
			}
		}
		workload, err := n.Attach(r.Context(), request)
		if err == nil {
			fmt.Fprintln(w, workload.Addresses[0])
		}
		return err
	}))
	http.HandleFunc("DELETE /{id}", handle(func(_ http.ResponseWriter, r *http.Request) error {
		if err := n.Detach(r.Context(), r.PathValue("id")); !errors.Is(err, node.ErrNotAttached) {
			return err
		}
		return nil
	}))
	http.HandleFunc("GET /{$}", handle(func(w http.ResponseWriter, _ *http.Request) error {
		st := n.Status()
		return json.NewEncoder(w).Encode(map[string]any{
			"problems": st.Problems, "workloads": n.Workloads(), "host": st.Host, "mesh": st.Mesh, "addresses": n.Parts().IPAM.Owners(),
		})
	}))

	_ = os.Remove("containers.sock") // left by a crash; Join has ruled out a second daemon
	syscall.Umask(0o077)             // whoever can connect controls the host's network
	socket, err := net.Listen("unix", "containers.sock")
	if err != nil {
		return err
	}
	defer socket.Close()
	go http.Serve(socket, nil)
	return n.Wait(ctx)
}

func handle(f func(http.ResponseWriter, *http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := f(w, r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}
}
