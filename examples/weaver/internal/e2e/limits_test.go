package e2e

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// The tests in this file check the limits in docs/reference/limits.md. Bad input must be refused
// because it exceeds a limit, with little memory and CPU time, and not because a timeout has expired.

// memoryLimit is the limit on the data segment (RLIMIT_DATA) of the tested processes, in KiB. A Go
// program that exceeds it dies with "out of memory".
const memoryLimit = 512 << 10

// skipWithRace skips a test of the limits if the race detector is on.
func skipWithRace(t *testing.T) {
	if labtest.RaceEnabled {
		t.Skip("the race detector needs more memory and time than the limits allow")
	}
}

// limited returns a command that runs weaver on the host under the memory limit.
func (h *host) limited(ctx context.Context, args ...string) *lab.Cmd {
	script := fmt.Sprintf(`ulimit -d %d && exec "$0" "$@"`, memoryLimit)
	return h.Command(ctx, "sh", append([]string{"-c", script, weaverPath(h.t)}, args...)...)
}

// cpuLimit is the CPU time that a process may spend on one bad input. Unlike the elapsed time, it does
// not include the time that the process waits for other processes.
const cpuLimit = time.Second

// cpuTime returns the CPU time that running processes have used so far.
func cpuTime(t *testing.T, processes ...*lab.Cmd) (sum time.Duration) {
	t.Helper()
	const tick = 10 * time.Millisecond // USER_HZ is 100

	for _, p := range processes {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Process.Pid))
		require.NoError(t, err)

		// utime and stime are the 12th and 13th field after the program's name.
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		for _, field := range fields[11:13] {
			ticks, err := strconv.Atoi(field)
			require.NoError(t, err)
			sum += time.Duration(ticks) * tick
		}
	}

	return sum
}

// testContext returns a context that ends a command or a request that hangs.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	t.Cleanup(cancel)
	return ctx
}

// A stream is input that starts with head, and then repeats filler forever unless that is empty.
type stream struct{ head, filler string }

func (s stream) reader() io.Reader {
	if s.filler == "" {
		return strings.NewReader(s.head)
	}
	return io.MultiReader(strings.NewReader(s.head), &endless{block: strings.Repeat(s.filler, 1+1<<16/len(s.filler))})
}

type endless struct {
	block string
	at    int
}

func (e *endless) Read(b []byte) (int, error) {
	n := copy(b, e.block[e.at:])
	e.at = (e.at + n) % len(e.block)
	return n, nil
}

func nested(open, close string, depth int) string {
	return strings.Repeat(open, depth) + strings.Repeat(close, depth)
}

func aliasBomb() string {
	text := "a0: &a0 [x, x]\n"
	for i := range 40 {
		text += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	return text
}

// badFiles returns the paths of files that no reader may accept.
func badFiles(t *testing.T) map[string]string {
	dir := t.TempDir()
	files := map[string]string{"endless": "/dev/zero", "directory": dir}
	for name, text := range map[string]string{
		"oversized":    "",
		"pipe":         "",
		"nested":       "a: " + nested("[", "]", 30_000),
		"nested lists": nested(`{"kind":"List","items":[`, strings.Repeat(" ", 250)+"]}", 4000),
		"aliases":      aliasBomb(),
	} {
		files[name] = filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(files[name], []byte(text), 0o600))
	}
	require.NoError(t, os.Truncate(files["oversized"], 4<<30))
	require.NoError(t, errors.Join(os.Remove(files["pipe"]), syscall.Mkfifo(files["pipe"], 0o600)))
	return files
}

// requireRefusal runs a command that must exit with an error message rather than crash.
func requireRefusal(t *testing.T, cmd *lab.Cmd, says ...string) {
	t.Helper()
	out, _ := cmd.CombinedOutput()
	require.Equal(t, 1, cmd.ProcessState.ExitCode(), "%.1000s", out)
	for _, text := range says {
		require.Contains(t, string(out), text)
	}
	require.Less(t, len(out), 4096)
	require.Less(t, cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime(), cpuLimit)
}

func TestLimitsOfFilesReadOnce(t *testing.T) {
	labtest.Heavy(t)
	skipWithRace(t)
	h := newHost(t)
	launch := func(args ...string) []string { return slices.Concat(h.args, args) }
	readers := map[string][]string{
		"--state":         {"policy", "explain", "a/b", "a/c:80"},
		"--import":        launch(),
		"--config":        launch(),
		"--password-file": launch(),
	}
	if wait.CheckStatic() == nil { // the proxy requires a static executable
		readers["--tlscert"] = launch("--proxy", "--tlsverify", "-H=127.0.0.1:12375", "--tlskey=/dev/null")
	}
	for name, path := range badFiles(t) {
		for flag, args := range readers {
			if flag == "--password-file" && name == "aliases" {
				continue // any short text is a valid password
			}
			says := []string{path}
			if flag == "--tlscert" {
				says = []string{flag} // the TLS library does not know the path
			}
			if name == "pipe" && flag != "--import" { // a database is never read as a stream
				says = append(says, "no process writes to it") // rather than the timeout for a slow writer
			}
			t.Run(flag+"/"+name, func(t *testing.T) {
				requireRefusal(t, h.limited(testContext(t), append(args, flag, path)...), says...)
			})
		}
	}
}

// The daemon keeps running when a file that it watches is bad, and logs the cause.
func TestLimitsOfWatchedFiles(t *testing.T) {
	labtest.Heavy(t)
	skipWithRace(t)
	for name, path := range badFiles(t) {
		t.Run(name, func(t *testing.T) {
			h := newServer(t)
			daemon := h.limited(t.Context(), append(h.args, "--mode=bridge", "--log-level=warning", "--network-policies", path, "--resolv-conf", path)...)
			log := h.startLogged(daemon)
			waitFor(t, func() bool {
				return strings.Contains(log(), "policies not loaded") && strings.Contains(log(), "resolver file")
			})

			require.Less(t, cpuTime(t, daemon), cpuLimit)
			if name == "pipe" {
				require.Contains(t, log(), "is a pipe", "the daemon must not wait for a writer")
			}
			require.Contains(t, get(t, h.socket(), "/status"), path)
		})
	}
}

func TestLimitsOfStandardInput(t *testing.T) {
	labtest.Heavy(t)
	skipWithRace(t)
	h := newHost(t)
	for name, input := range map[string]stream{
		"oversized": {head: `{"name": "` + strings.Repeat("a", 20<<20) + `"}`},
		"nested":    {head: `{"name": ` + nested("[", "]", 100_000) + "}"},
		"endless":   {head: `{"name": "`, filler: "a"},
	} {
		t.Run("CNI/"+name, func(t *testing.T) {
			cmd := h.limited(testContext(t))
			cmd.Env = append(os.Environ(), "CNI_COMMAND=ADD", "CNI_CONTAINERID=c", "CNI_NETNS=/none", "CNI_IFNAME=eth0", "CNI_PATH=/none")
			cmd.Stdin = input.reader()
			requireRefusal(t, cmd, `"code"`)
		})
		t.Run("policy/"+name, func(t *testing.T) {
			cmd := h.limited(testContext(t), "policy", "explain", "a/b", "a/c:80")
			cmd.Stdin = input.reader()
			requireRefusal(t, cmd, "standard input")
		})
	}
}

// dial connects to a TCP address or a Unix socket of the host, until the test ends.
func (h *host) dial(t *testing.T, address string) net.Conn {
	t.Helper()
	network := "tcp"
	if filepath.IsAbs(address) {
		network = "unix"
	}

	conn, err := h.DialContext(t.Context(), network, address)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
	return conn
}

// exchange sends input to a listener of the host, and returns what it sends until it closes the
// connection.
func (h *host) exchange(t *testing.T, address string, input stream) string {
	t.Helper()
	conn := h.dial(t, address)
	defer conn.Close()

	go io.Copy(conn, input.reader())
	response, err := io.ReadAll(io.LimitReader(conn, 1<<20))
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded) // the connection is reset if input is left unread
	return string(response)
}

// exchangeBeforeTimeout is like exchange, and checks that the listener has not simply waited for its
// timeout. That timeout would have closed an older connection first, which is silent after the greeting.
func (h *host) exchangeBeforeTimeout(t *testing.T, address, greeting string, input stream) string {
	t.Helper()
	older := h.dial(t, address)
	_, err := io.WriteString(older, greeting)
	require.NoError(t, err)

	response := h.exchange(t, address, input)

	require.NoError(t, older.SetReadDeadline(time.Now().Add(lookEvery)))
	_, err = io.ReadAll(older)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded, "the input was refused only after the listener's timeout")
	return response
}

// badRequests returns requests that an HTTP server must refuse. route is a method and a path.
func badRequests(route string) map[string]stream {
	start := route + " HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
	deep := `{"a":` + nested("[", "]", 100_000) + "}"
	return map[string]stream{
		"endless URL":    {"GET /", "a"},
		"endless header": {start, "A: a\r\n"},
		"endless body":   {start + "Transfer-Encoding: chunked\r\n\r\n", "400\r\n" + strings.Repeat(" ", 0x400) + "\r\n"},
		"oversized body": {start + "Content-Length: 9999999999\r\n\r\n", " "},
		"nested body":    {head: fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", start, len(deep), deep)},
	}
}

func badTemplates() map[string]stream {
	requests := map[string]stream{}
	for name, template := range map[string]string{
		"oversized": `{{range 3000}}{{printf "%999999d" 1}}{{end}}`,
		"growing":   `{{$x := "a"}}{{range 99}}{{$x = print $x $x}}{{end}}`,
		"endless":   `{{range 1000000000}}{{end}}`,
		"nested":    "{{" + nested("(", ")", 5000) + "}}",
		"recursive": `{{define "a"}}{{template "a"}}{{end}}{{template "a"}}`,
	} {
		requests[name+" template"] = stream{head: "GET /report?format=" + url.QueryEscape(template) + " HTTP/1.0\r\n\r\n"}
	}
	return requests
}

func TestLimitsOfListeners(t *testing.T) {
	labtest.Heavy(t)
	skipWithRace(t)
	const weaveAddr, statusAddr, metricsAddr, uiAddr, proxyAddr = "127.0.0.1:6790", "127.0.0.1:6791", "127.0.0.1:6792", "127.0.0.1:6793", "127.0.0.1:6794"
	const peerAddr, dnsAddr, commandAddr = "127.0.0.1:6783", "127.0.0.1:5353", "127.0.0.1:6795"
	h := newServer(t)
	relay := filepath.Join(h.dir, "relay")
	type server struct {
		name, address string
		requests      map[string]stream
	}
	servers := []server{
		{"attach", h.socket(), badRequests("POST /attach")},
		{"trace", h.socket(), badRequests("POST /trace")},
		{"control", h.socket(), badTemplates()},
		{"Weave Net API", weaveAddr, badRequests("POST /expose/invalid/24")},
		{"Weave Net API", weaveAddr, badTemplates()},
		{"status", statusAddr, badRequests("GET /status")},
		{"status", statusAddr, badTemplates()},
		{"metrics", metricsAddr, badRequests("GET /metrics")},
		{"page", uiAddr, badRequests("GET /updates")},
		{"ui command", commandAddr, badRequests("GET /updates")},
		{"Docker plugin", relay, badRequests("POST /NetworkDriver.CreateEndpoint")},
	}
	args := append(h.args, "--weave-addr", weaveAddr, "--status-addr", statusAddr, "--metrics-addr", metricsAddr, "--ui-addr", uiAddr)
	if wait.CheckStatic() == nil {
		args = append(args, "--proxy", "-H", proxyAddr, "--allow-open-proxy")
		servers = append(servers, server{"Docker proxy", proxyAddr, badRequests("POST /containers/create")})
	}
	processes := []*lab.Cmd{
		h.limited(t.Context(), args...),
		h.limited(t.Context(), "docker-plugin", "--plugin-mesh-socket", relay, "--http-addr", h.socket()),
		h.limited(t.Context(), "ui", "--listen", commandAddr, "--http-addr", h.socket()),
	}
	for _, p := range processes {
		h.startLogged(p)
	}
	runCheaply := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			before := cpuTime(t, processes...)
			test(t)
			require.Less(t, cpuTime(t, processes...)-before, cpuLimit)
		})
	}
	waitFor(t, func() bool {
		_, missing := os.Stat(relay)
		conn, err := h.DialContext(t.Context(), "tcp", commandAddr)
		return err == nil && conn.Close() == nil && missing == nil
	})

	for _, s := range servers {
		for name, request := range s.requests {
			runCheaply(s.name+"/"+name, func(t *testing.T) {
				text := h.exchangeBeforeTimeout(t, s.address, "", request)
				response, err := http.ReadResponse(bufio.NewReader(strings.NewReader(text)), nil)
				if err == nil { // otherwise the reset has overtaken the response
					require.GreaterOrEqual(t, response.StatusCode, 400, text)
					require.NotContains(t, []int{404, 405, 408, 502}, response.StatusCode, text)
				}
			})
		}
	}
	for name, tt := range map[string]struct {
		address string
		input   stream
	}{
		"peer/endless":               {peerAddr, stream{"", "\x00"}},
		"peer/oversized version 1":   {peerAddr, stream{"weave\x01\x01\xfc\x3f\xff\xff\xff", "\x00"}},
		"peer/oversized version 2":   {peerAddr, stream{"weave\x02\x02\x00\x7f\xff\xff\xff", "\x00"}},
		"peer/endless type messages": {peerAddr, stream{"weave\x01\x01", "\x0e\xff\x81\x04\x01\x02\xff\x82\x00\x01\x0c\x01\xff\x82\x00\x00"}},
		"DNS/endless":                {dnsAddr, stream{"", "\x00"}},
		"DNS/oversized":              {dnsAddr, stream{"", "\xff"}},
		"DNS/endless pointer loops":  {dnsAddr, stream{"", "\x00\x12" + pointerLoop}},
	} {
		greeting := ""
		if tt.address == dnsAddr {
			greeting = firstQuery // an idle client gets more time after its first query
		}
		runCheaply(name, func(t *testing.T) { h.exchangeBeforeTimeout(t, tt.address, greeting, tt.input) })
	}
	runCheaply("datagrams", func(t *testing.T) {
		for _, address := range []string{peerAddr, dnsAddr} {
			conn, err := h.DialContext(t.Context(), "udp", address)
			require.NoError(t, err)
			defer conn.Close()
			for range 200 {
				for _, datagram := range []string{"", pointerLoop, strings.Repeat("\x00", 65507), strings.Repeat("\x7f", 65507)} {
					_, err := io.WriteString(conn, datagram)
					require.NoError(t, err)
				}
			}
		}

		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) { return h.DialContext(ctx, "udp", dnsAddr) }}
		waitFor(t, func() bool { // queries are lost until the DNS server has worked off the flood
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_, err := resolver.LookupNetIP(ctx, "ip4", "none.weave.local.")
			answer, ok := errors.AsType[*net.DNSError](err)
			return ok && answer.IsNotFound
		})
	})
	require.Contains(t, get(t, h.socket(), "/status"), "Version", "the daemon has survived")
	require.Contains(t, h.exchange(t, relay, stream{head: "GET /relay HTTP/1.0\r\n\r\n"}), "200 OK")
}

// firstQuery asks for the address of none.weave.local over TCP.
const firstQuery = "\x00\x22\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x04none\x05weave\x05local\x00\x00\x01\x00\x01"

// pointerLoop is a DNS query whose name is a compression pointer to itself.
const pointerLoop = "\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\xc0\x0c\x00\x01\x00\x01"
