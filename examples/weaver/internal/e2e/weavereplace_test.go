package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/weavetest"
	"github.com/overweave/overweave/mesh"
)

// lockDataFile locks a data file as a running Weave Net does, until the result is closed.
func lockDataFile(t *testing.T, file string) io.Closer {
	f, err := os.Open(file)
	require.NoError(t, err)
	t.Cleanup(func() { _ = f.Close() })
	require.NoError(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
	return f
}

// weaveEngine is a Docker engine whose only container is Weave Net's.
type weaveEngine struct {
	address string
	killed  chan struct{}

	mu      sync.Mutex
	changes []string // the requests that change the container
}

func newWeaveEngine(t *testing.T, dir string) *weaveEngine {
	socket := filepath.Join(dir, "engine.sock")
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)
	e := &weaveEngine{address: "unix://" + socket, killed: make(chan struct{})}
	server := &http.Server{Handler: e}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return e
}

func (e *weaveEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Api-Version", "1.41")
	body, _ := io.ReadAll(r.Body)
	e.mu.Lock()
	defer e.mu.Unlock()
	switch path.Join(path.Base(path.Dir(r.URL.Path)), path.Base(r.URL.Path)) {
	case "/_ping":
	case "weave/json":
		fmt.Fprint(w, `{"Id": "1234", "State": {"Running": true}, "Config": {"Image": "weaveworks/weave:2.8.1"}}`)
	case "1234/update":
		e.changes = append(e.changes, fmt.Sprint("restarts disabled: ", strings.Contains(string(body), `"Name":"no"`)))
		fmt.Fprint(w, "{}")
	case "1234/kill":
		e.changes = append(e.changes, "signal: "+r.URL.Query().Get("signal"))
		close(e.killed)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

func (e *weaveEngine) changed() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.changes
}

// replaceFlags returns the flags with which a daemon replaces the host's Weave Net, followed by more flags.
func (h *weaveHost) replaceFlags(engine *weaveEngine, more ...string) []string {
	flags := []string{"--replace-weave-net", "--import", h.file, "--docker-api", engine.address, "--password", h.password}
	return slices.Concat(flags, h.peers, more)
}

// replaceWeaveNet starts a daemon that kills the host's Weave Net through Docker.
func (h *weaveHost) replaceWeaveNet() {
	h.killWeaveNet(func(engine *weaveEngine) { h.daemon = h.start(h.replaceFlags(engine)...) })
}

// killWeaveNet calls launch, which must kill the host's Weave Net through the given engine.
func (h *weaveHost) killWeaveNet(launch func(*weaveEngine)) {
	engine := newWeaveEngine(h.t, labtest.TempDir(h.t))

	var stopping sync.WaitGroup
	stopping.Go(func() {
		select {
		case <-engine.killed:
			h.stop()
		case <-h.t.Context().Done():
		}
	})
	launch(engine)
	require.Equal(h.t, []string{"restarts disabled: true", "signal: KILL"}, engine.changed())
	stopping.Wait()
}

// TestWeaveLaunchReplacesWeaveNet runs the weave command beside a Weave Net that Docker does not know. The daemon
// must wait until that Weave Net is killed, and the command must not mistake it for the daemon.
func TestWeaveLaunchReplacesWeaveNet(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	const name = 0x020000000200
	start, file := weavetest.Number(weaveRange.Addr()), filepath.Join(h.dir, "weavedata.db")
	require.NoError(t, weavetest.WriteDataFile(file, weavetest.DataFile{Peer: name, Ring: weavetest.Ring{
		Start: start, End: start + 1<<20, Peer: name, Seeds: []uint64{name}, Entries: []weavetest.Token{{Token: start, Peer: name, Free: 1 << 20}},
	}}))
	lock := lockDataFile(t, file)
	listener, err := h.Listen("tcp", "127.0.0.1:6784")
	require.NoError(t, err)
	weaveNet := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go func() { _ = weaveNet.Serve(listener) }()
	defer weaveNet.Close()
	require.NoError(t, h.Do(func() error {
		_, err := device.EnsureBridge(device.Bridge{Name: "weave", MTU: weaveMTU})
		return err
	}))
	router, err := mesh.New(mesh.Config{
		Name:      name,
		Listen:    netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
		Network:   labNetwork{h.Host},
		Plaintext: true,
	})
	require.NoError(t, err)
	ctx, stopRouter := context.WithCancel(t.Context())
	defer stopRouter()
	go func() { _ = router.Run(ctx) }()

	launched := make(chan string, 1)
	go func() {
		_, stderr, code := h.weave("launch", "--replace-weave-net", "--import", file)
		launched <- fmt.Sprint(code, stderr)
	}()
	waitFor(t, func() bool {
		log, _, _ := h.weave("daemon", "log")
		return strings.Contains(log, "waiting until you kill Weave Net") || len(launched) > 0
	})
	require.Empty(t, launched)
	stopRouter()
	require.NoError(t, lock.Close())
	require.NoError(t, weaveNet.Close())
	require.Equal(t, "0", <-launched)
	h.prints("02:00:00:00:02:00", "report", "-f", "{{.Router.Name}}")
}
