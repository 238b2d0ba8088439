package cli

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"time"
)

// browserPatience is how long a browser may take to start.
const browserPatience = 30 * time.Second

// openBrowser prints a URL, and opens it if there is a desktop. It returns when the browser no longer needs
// this process.
func openBrowser(ctx context.Context, out io.Writer, url string) {
	fmt.Fprintln(out, "The topology page:", url)
	if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, browserPatience)
	defer cancel()
	redirectOnce(ctx, url, func(link string) error { return exec.Command("xdg-open", link).Run() })
}

// redirectOnce passes a link to open that leads to url only once. A browser keeps its arguments in the list of
// processes, where every local user could read the token in url. redirectOnce returns when the link has been
// used, open has failed, or ctx is done.
func redirectOnce(ctx context.Context, url string, open func(link string) error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return // the user has the printed URL
	}

	ctx, finish := context.WithCancel(ctx)
	defer finish()

	path := "/" + rand.Text()
	var once sync.Once
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
		once.Do(func() {
			w.Header().Set("Location", url)
			w.Header().Set("Content-Length", "0")
			w.WriteHeader(http.StatusSeeOther)
			_ = http.NewResponseController(w).Flush()
			finish()
		})
	})

	server := &http.Server{Handler: mux}
	defer server.Close()
	go func() { _ = server.Serve(l) }()
	go func() {
		if open("http://"+l.Addr().String()+path) != nil {
			finish()
		}
	}()

	<-ctx.Done()
}
