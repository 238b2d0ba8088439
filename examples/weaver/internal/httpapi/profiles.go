package httpapi

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"runtime/pprof"
	"runtime/trace"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	profilesPath      = "/debug/pprof/"
	maxProfileSeconds = 3600
)

// WithProfiles adds Go's profiles to the handler of a listener, at the paths of net/http/pprof. It does
// so only for a Unix socket, which only its owner can open. Any local user can connect even to a
// loopback port, and profiles reveal the daemon's internals and slow it down.
//
// Importing net/http/pprof would add the profiles to [http.DefaultServeMux], and so publish them in any
// program that embeds the daemon and serves that mux. It would also serve the command line, which
// may hold the password.
func WithProfiles(addr net.Addr, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, isProfile := strings.CutPrefix(r.URL.Path, profilesPath)
		switch {
		case !isProfile:
			next.ServeHTTP(w, r)
		case addr.Network() != "unix":
			http.Error(w, "profiles are served only on a Unix socket; set --http-addr to a path", http.StatusNotFound)
		case r.Method != http.MethodGet:
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "profiles require the method GET", http.StatusMethodNotAllowed)
		case name == "":
			fmt.Fprint(w, "profile\ntrace\n")
			for _, p := range pprof.Profiles() {
				fmt.Fprintln(w, p.Name())
			}
		case name == "profile":
			record(w, r, "30", pprof.StartCPUProfile, pprof.StopCPUProfile)
		case name == "trace":
			record(w, r, "1", trace.Start, trace.Stop)
		default:
			snapshot(w, r, name)
		}
	})
}

// record responds with a recording. It stops early if the client disconnects or the daemon stops.
func record(w http.ResponseWriter, r *http.Request, defaultSeconds string, start func(io.Writer) error, stop func()) {
	text := cmp.Or(r.FormValue("seconds"), defaultSeconds)
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil || !(seconds > 0 && seconds <= maxProfileSeconds) {
		http.Error(w, fmt.Sprintf("invalid seconds %q; use a number above 0 and up to %d", text, maxProfileSeconds), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	if err := start(w); err != nil { // another client is recording
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	defer stop()
	_ = backoff.Sleep(r.Context(), time.Duration(seconds*float64(time.Second)))
}

// snapshot responds with a profile that the runtime keeps, such as heap or goroutine.
func snapshot(w http.ResponseWriter, r *http.Request, name string) {
	p := pprof.Lookup(name)
	switch {
	case p == nil:
		http.Error(w, fmt.Sprintf("unknown profile %q; %s lists the profiles", name, profilesPath), http.StatusNotFound)
		return
	case r.FormValue("seconds") != "":
		http.Error(w, "this profile has no duration; compare two snapshots with go tool pprof -base", http.StatusBadRequest)
		return
	}
	if gc, _ := strconv.Atoi(r.FormValue("gc")); gc > 0 {
		runtime.GC()
	}
	debug, _ := strconv.Atoi(r.FormValue("debug"))
	if debug == 0 {
		w.Header().Set("Content-Type", "application/octet-stream")
	}
	_ = p.WriteTo(w, debug) // an error means that the client has closed the connection
}
