// Command sandbox runs untrusted commands, each in its own network namespace and with its own access rules. It reads
// them from a JSON file, keeps its state in the working directory, needs root, and fails if any command fails:
//
//	PASSWORD=$(cat password) sandbox jobs.json [PEER...]
//
// docs/guides/access-rules.md explains the file. The program isolates only the network and the processes; a real
// sandbox also needs its own file system and resource limits.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/resolvconf"
	"github.com/overweave/overweave/ipam/network"
)

// A job is an entry of the JSON file. A list that is missing denies everything, and "any" allows everything.
type job struct {
	Name, Tenant       string
	AllowFrom, AllowTo string
	Command            []string
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: sandbox FILE [PEER...]")
	}
	jobs, err := readJobs(os.Args[1])
	if err != nil {
		log.Fatalf("read %s: %v", os.Args[1], err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, jobs, os.Args[2:], os.Getenv("PASSWORD")); err != nil {
		log.Fatal(err)
	}
}

func readJobs(file string) (jobs []job, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields() // a misspelt key must not change a job's rules silently
	err = decoder.Decode(&jobs)
	return jobs, err
}

func run(ctx context.Context, jobs []job, peers []string, password string) error {
	plaintext := password == "" && os.Getenv("WEAVER_INSECURE") == "1" // for test labs; any host can join
	if password == "" && !plaintext {
		return errors.New("PASSWORD is not set; give all hosts the same random password")
	}

	n, err := node.Join(ctx, node.Config{
		Dir: ".", Peers: peers, Password: password, Plaintext: plaintext,
		Tune: func(s *node.Settings) {
			s.Host.SpoofGuard = true // a rule that names a client is only as good as the client's address
		},
		Setup: func(n *node.Node) error {
			n.Hook(node.Hooks{Denied: func(d allow.Denial) { log.Printf("denied %v: %s", d.Connection, d.Reason) }})
			return nil
		},
	})
	if err != nil {
		return err
	}
	defer n.Close()
	var running sync.WaitGroup
	var failed atomic.Int32
	for _, j := range jobs {
		running.Go(func() {
			if err := j.run(ctx, n); err != nil && ctx.Err() == nil {
				log.Printf("%s: %v", j.Name, err)
				failed.Add(1)
			}
		})
	}
	running.Wait()
	if failed.Load() > 0 {
		return fmt.Errorf("%d of %d jobs failed", failed.Load(), len(jobs))
	}
	return nil
}

// prologue waits for a line on standard input, which means that the network is ready. It then runs the command without
// privileges. All jobs have the same user, so each gets its own /proc, or it could take over another tenant's processes.
const prologue = `read ready && mount -t proc proc /proc &&
exec setpriv --reuid=65534 --regid=65534 --clear-groups --no-new-privs -- "$@"`

func (j job) run(ctx context.Context, n *node.Node) error {
	from, fromErr := allow.Parse(cmp.Or(j.AllowFrom, "none"))
	to, toErr := allow.Parse(cmp.Or(j.AllowTo, "none"))
	if err := errors.Join(fromErr, toErr); err != nil {
		return err
	}
	for _, warning := range append(from.Warnings(), to.Warnings()...) {
		log.Printf("%s: %s", j.Name, warning)
	}
	if _, err := n.Parts().Networks.Create(ctx, network.Network{Name: j.Tenant}); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", prologue, j.Name}, j.Command...)...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // our environment holds the cluster's password
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Setsid: true}
	ready, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	wait := func() error {
		_ = ready.Close() // a prologue that has not read its line exits
		return cmd.Wait()
	}
	w, err := n.Attach(ctx, node.Request{
		ID: j.Tenant + "/" + j.Name, NetNS: fmt.Sprint(cmd.Process.Pid), Network: j.Tenant, Names: []string{j.Name},
		DefaultRoute: true, AllowFrom: from, AllowTo: to,
	})
	if err != nil {
		_ = wait()
		return err
	}
	err = resolvconf.Mount(cmd.Process.Pid, w.Resolver, w.Domain)
	if err == nil {
		_, err = fmt.Fprintln(ready)
	}
	err = cmp.Or(err, wait())
	return errors.Join(err, n.Detach(context.WithoutCancel(ctx), w.ID))
}
