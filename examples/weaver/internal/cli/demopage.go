package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/ui"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/lab"
)

const (
	// pageVariable passes the file descriptor of the page's listener to the process that runs the demo in
	// a user namespace. That process has its own network, which browsers do not reach.
	pageVariable = "WEAVER_DEMO_PAGE"
	// connectedTime and disconnectedTime are how long the last host of the demo stays in each state.
	connectedTime, disconnectedTime = 60 * time.Second, 20 * time.Second
)

// openPage listens for the topology page. If this process cannot run the demo itself, the process
// that it starts inherits the listener, which stays in this network namespace.
func openPage() (net.Listener, error) {
	if fd, err := strconv.Atoi(os.Getenv(pageVariable)); err == nil {
		inherited := os.NewFile(uintptr(fd), pageVariable)
		defer inherited.Close()
		return net.FileListener(inherited)
	}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil || lab.Check() == nil {
		return l, err
	}
	raw, err := l.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	errControl := raw.Control(func(socket uintptr) { fd, err = syscall.Dup(int(socket)) }) // the copy stays open across exec
	return l, errors.Join(errControl, err, os.Setenv(pageVariable, strconv.Itoa(fd)))
}

// shopFlags returns the daemons' flags for the demo application. The caller must call done at the end.
func shopFlags() (flags []string, done func(), err error) {
	dir, err := os.MkdirTemp("", "weaver-demo-shop-")
	if err != nil {
		return nil, func() {}, err
	}
	path := filepath.Join(dir, "shop.yaml")
	return []string{"--flow-records", "--network-policies", path}, func() { _ = os.RemoveAll(dir) }, os.WriteFile(path, ShopManifest(), 0o600)
}

// showDemo runs the demo application and serves the page of the first host until ctx ends. It disconnects the
// last host again and again.
func showDemo(ctx context.Context, l net.Listener, cluster *demo.Cluster, out io.Writer) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		if err := RunShop(ctx, cluster); err != nil && ctx.Err() == nil {
			fmt.Fprintln(out, "the demo application failed:", err)
		}
	})
	page := ui.New(ui.Client{Client: cluster.Hosts[0].Client})
	running.Go(func() { _ = httpapi.Serve(ctx, l, &http.Server{Handler: page}, slog.Default()) }) // the demo goes on without its page
	openBrowser(ctx, out, page.URL(l.Addr().String())+"#view=workloads")
	last := cluster.Hosts[len(cluster.Hosts)-1]
	fmt.Fprintf(out, "%s will disconnect after %v and reconnect %v later; press Ctrl-C to stop the demo\n", last.Name, connectedTime, disconnectedTime)
	for {
		if backoff.Sleep(ctx, connectedTime) != nil {
			return
		}
		err := last.Disconnect()
		fmt.Fprintf(out, "%s is disconnected\n", last.Name)
		goOn := backoff.Sleep(ctx, disconnectedTime) == nil
		if err = errors.Join(err, last.Reconnect()); err != nil {
			fmt.Fprintln(out, err)
		}
		if !goOn {
			return
		}
		fmt.Fprintf(out, "%s is connected again\n", last.Name)
	}
}
