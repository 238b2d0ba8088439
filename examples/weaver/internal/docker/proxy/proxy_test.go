package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/moby/moby/client"
	"github.com/stretchr/testify/require"
)

// image is the answer for the image "i". There is no other.
const image = `{"Config":{"Entrypoint":["/img-entry","-x"],"Cmd":["/bin/sh"],"Env":["A=b"]}}`

// newProxy returns the URL of a proxy for a Docker engine that answers other requests than those for images with h.
func newProxy(t *testing.T, c Config, h http.HandlerFunc) string {
	t.Helper()
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "/_ping"):
			w.Header().Set("Api-Version", "1.44")
		case strings.HasSuffix(r.URL.Path, "/images/i/json"):
			_, _ = io.WriteString(w, image)
		case strings.Contains(r.URL.Path, "/images/"):
			fail(w, http.StatusNotFound, "no such image")
		default:
			h(w, r)
		}
	}))
	t.Cleanup(engine.Close)
	api, err := client.New(client.WithHost("tcp://" + engine.Listener.Addr().String()))
	require.NoError(t, err)
	c.API, c.WaitDir = api, "/v/w"
	if c.Await == nil {
		c.Await = func(context.Context, string) error { return nil }
	}
	p, err := New(c)
	require.NoError(t, err)
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	return server.URL
}

// TestCreate is the table of section 1.5 of docs/protocol/weavenet-docker.md, and more.
func TestCreate(t *testing.T) {
	c := Config{
		Domain: "weave.local.", Resolver: func() netip.Addr { return netip.MustParseAddr("172.17.0.1") },
		HostnameLabel: "host", HostnameMatch: regexp.MustCompile("^aws-[0-9]+-(.*)$"), HostnameReplacement: "my-$1",
	}
	dns := `"Dns":["172.17.0.1"],"DnsSearch":["."]`
	host := `"HostConfig":{"Binds":["/v/w:/w:ro"],` + dns + `}`
	foo := `"Hostname":"foo","Domainname":"weave.local",`
	received := ""
	url := newProxy(t, c, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		received = string(body)
	})
	for _, tt := range []struct{ name, sent, want string }{
		{"foo", `{"Image":"i"}`, `{"Image":"i","Entrypoint":["/w/w","/img-entry","-x"],"Cmd":["/bin/sh"],` + foo + host + `}`},
		{"foo", `{"Image":"i","Cmd":["ls"]}`, `{"Image":"i","Entrypoint":["/w/w","/img-entry","-x"],"Cmd":["ls"],` + foo + host + `}`},
		{"foo", `{"Image":"i","Entrypoint":[],"Cmd":["ls"]}`, `{"Image":"i","Entrypoint":["/w/w"],"Cmd":["ls"],` + foo + host + `}`},
		{"foo", `{"Image":"i","Entrypoint":[""],"Cmd":"ls"}`, `{"Image":"i","Entrypoint":["/w/w"],"Cmd":["ls"],` + foo + host + `}`},
		{"foo", `{"Image":"i","Entrypoint":["/w/w","e"]}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,` + foo + host + `}`},
		{"", `{"Image":"i","Entrypoint":["e"],"Hostname":"hh","Domainname":"dd"}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,"Hostname":"hh","Domainname":"dd",` + host + `}`},
		{"", `{"Image":"i","Entrypoint":["e"]}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,"HostConfig":{"Binds":["/v/w:/w:ro"],"Dns":["172.17.0.1"],"DnsSearch":["weave.local."]}}`},
		{"foo", `{"image":"i","Cmd":["ls"],"hostconfig":{"Memory":12345678901234567,"Dns":["9.9.9.9"],"DnsSearch":["a.b"],"Binds":["/x:/y","/z:/w"]}}`,
			`{"image":"i","Entrypoint":["/w/w","/img-entry","-x"],"Cmd":["ls"],` + foo + `"hostconfig":{"Memory":12345678901234567,"Dns":["9.9.9.9","172.17.0.1"],"DnsSearch":["a.b"],"Binds":["/x:/y","/v/w:/w:ro"]}}`},
		{"0123456789ab_foo", `{"Image":"i","Entrypoint":["e"]}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,` + foo + host + `}`},
		{"aws-12-foo", `{"Image":"i","Entrypoint":["e"]}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,"Hostname":"my-foo","Domainname":"weave.local",` + host + `}`},
		{"x", `{"Image":"i","Entrypoint":["e"],"Labels":{"host":"foo"}}`, `{"Image":"i","Entrypoint":["/w/w","e"],"Cmd":null,"Labels":{"host":"foo"},` + foo + host + `}`},
		{"foo", `{"Image":"i","HostConfig":{"NetworkMode":"host"}}`, `{"Image":"i","HostConfig":{"NetworkMode":"host"}}`},
		{"foo", `{"Image":"i","HostConfig":{"NetworkMode":"weave"}}`, `{"Image":"i","HostConfig":{"NetworkMode":"weave"}}`},
		{"foo", `{"Image":"i","Env":["WEAVE_CIDR=none"]}`, `{"Image":"i","Env":["WEAVE_CIDR=none"]}`},
	} {
		answer, err := http.Post(url+"/v1.44/containers/create?name="+tt.name, "application/json", strings.NewReader(tt.sent))
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.JSONEq(t, tt.want, received, tt.sent)
	}
	for _, tt := range []struct {
		sent, says string
		status     int
	}{
		{`{"Image":"other"}`, "No such image: other", http.StatusNotFound},
		{`{"Image":"i","Cmd":[1]}`, "Cmd: want a list of strings", http.StatusBadRequest},
		{`{"Image":"i","Env":["WEAVE_CIDR=10.1.1.1"]}`, "WEAVE_CIDR=10.1.1.1:", http.StatusBadRequest},
	} {
		answer, err := http.Post(url+"/containers/create", "application/json", strings.NewReader(tt.sent))
		require.NoError(t, err)
		body, _ := io.ReadAll(answer.Body)
		require.Contains(t, string(body), tt.says)
		require.Equal(t, tt.status, answer.StatusCode)
	}
}

// TestStart checks that the answer is held back until the container is attached.
func TestStart(t *testing.T) {
	awaited := ""
	c := Config{Await: func(_ context.Context, id string) error {
		awaited = id
		if id == "bad" {
			return errors.New("no address")
		}
		return nil
	}}
	url := newProxy(t, c, func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/again/") {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	})
	for id, want := range map[string]int{"good": http.StatusNoContent, "bad": http.StatusInternalServerError, "again": http.StatusNotModified} {
		awaited = ""
		answer, err := http.Post(url+"/v1.44/containers/"+id+"/start", "", nil)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.Equal(t, want, answer.StatusCode)
		require.Equal(t, want != http.StatusNotModified, awaited == id)
	}
}

// TestStreams checks both kinds of answers that turn a connection into a stream. The client ends its side first.
func TestStreams(t *testing.T) {
	heads := map[string]string{
		"old": "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.raw-stream\r\n\r\n",
		"new": "HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.multiplexed-stream\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n",
		"h2c": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n",
	}
	url := newProxy(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		conn, in, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, heads[strings.Split(r.URL.Path, "/")[2]])
		text, _ := io.ReadAll(in) // until the client has closed its side
		_, _ = fmt.Fprintf(conn, "got %s", text)
	})
	for kind, head := range heads {
		conn, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
		require.NoError(t, err)
		upgrade := ""
		if kind != "old" {
			upgrade = "Connection: Upgrade\r\nUpgrade: tcp\r\n"
		}
		_, err = fmt.Fprintf(conn, "POST /containers/%s/attach HTTP/1.1\r\nHost: docker\r\nContent-Length: 0\r\n%s\r\n", kind, upgrade)
		require.NoError(t, err)
		in := bufio.NewReader(conn)
		status, err := in.ReadString('\n')
		require.NoError(t, err)
		require.True(t, strings.HasPrefix(head, status), status)
		for line := ""; line != "\r\n"; {
			line, err = in.ReadString('\n')
			require.NoError(t, err)
		}
		_, err = io.WriteString(conn, "hello")
		require.NoError(t, err)
		require.NoError(t, conn.(*net.TCPConn).CloseWrite())
		text, err := io.ReadAll(in)
		require.NoError(t, err)
		require.Equal(t, "got hello", string(text), kind)
		require.NoError(t, conn.Close())
	}
}

// TestEvents checks that events arrive at once at a client that offers another protocol.
func TestEvents(t *testing.T) {
	url := newProxy(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "one")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	r, err := http.NewRequest(http.MethodGet, url+"/v1.44/events", nil)
	require.NoError(t, err)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", "h2c")
	answer, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	event := make([]byte, 3)
	_, err = io.ReadFull(answer.Body, event)
	require.NoError(t, err)
	require.Equal(t, "one", string(event))
	require.NoError(t, answer.Body.Close())
}

// TestEndStreams checks that the end of the proxy ends a request that Docker has not answered yet, of a client that offers another protocol.
func TestEndStreams(t *testing.T) {
	asked := make(chan struct{})
	engine := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(asked)
		<-r.Context().Done()
	}))
	defer engine.Close()
	api, err := client.New(client.WithHost("tcp://" + engine.Listener.Addr().String()))
	require.NoError(t, err)
	p, err := New(Config{API: api, Await: func(context.Context, string) error { return nil }, WaitDir: "/v/w"})
	require.NoError(t, err)
	go func() {
		<-asked
		p.EndStreams()
	}()
	r := httptest.NewRequest(http.MethodPost, "/v1.44/containers/c1/wait", nil)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", "h2c")
	answer := httptest.NewRecorder()
	p.ServeHTTP(answer, r)
	require.Equal(t, http.StatusBadGateway, answer.Code)
}

// TestWanted is the table of section 1.4 of docs/protocol/weavenet-docker.md.
func TestWanted(t *testing.T) {
	for _, tt := range []struct {
		mode      string
		env       []string
		byDefault bool
		want      string
	}{
		{"", nil, true, "{[] [invalid Prefix]} true"},
		{"none", []string{"X=1"}, true, "{[] [invalid Prefix]} true"},
		{"default", nil, false, "{[] []} false"},
		{"bridge", []string{"WEAVE_CIDR="}, false, "{[] [invalid Prefix]} true"},
		{"", []string{"WEAVE_CIDR=none"}, true, "{[] []} false"},
		{"", []string{"WEAVE_CIDR=10.2.1.1/24 ip:10.2.2.1/24 net:10.32.5.0/24 net:default", "WEAVE_CIDR=none"}, true,
			"{[10.2.1.1/24 10.2.2.1/24] [10.32.5.0/24 invalid Prefix]} true"},
		{"host", []string{"WEAVE_CIDR="}, true, "{[] []} false"},
		{"container:x", nil, true, "{[] []} false"},
		{"own", nil, true, "{[] []} false"},
	} {
		a, ok, err := Wanted(tt.mode, tt.env, tt.byDefault)
		require.NoError(t, err)
		require.Equal(t, tt.want, fmt.Sprint(a, ok), tt)
	}
}

// FuzzCreate checks that no request for a new container breaks the proxy, or loses the command.
func FuzzCreate(f *testing.F) {
	f.Add(`{"Entrypoint":["e"],"Cmd":"x"}`)
	f.Add(`{"entrypoint":null,"Cmd":[]}`)
	f.Fuzz(func(t *testing.T, body string) {
		var all map[string]any
		if decode([]byte(body), &all) != nil || all == nil {
			return
		}
		c := object(all)
		runs, err := c.setCommand([]string{"entry"}, []string{"command"})
		if err != nil || !runs {
			return
		}
		require.Equal(t, "/w/w", c.get("Entrypoint").([]string)[0])
	})
}

func TestInspect(t *testing.T) {
	c := Config{Find: func(id string) (netip.Prefix, string, bool) {
		return netip.MustParsePrefix("10.32.0.1/12"), "02:00:00:00:00:01", id == "attached"
	}}
	url := newProxy(t, c, func(w http.ResponseWriter, r *http.Request) {
		switch id := strings.Split(r.URL.Path, "/")[3]; id {
		case "missing":
			fail(w, http.StatusNotFound, "no such container")
		case "huge":
			_, _ = w.Write(make([]byte, maxHeld+1))
		default:
			_, _ = io.WriteString(w, `{"Id":"`+id+`","NetworkSettings":{"IPAddress":"172.17.0.2"}}`)
		}
	})
	for id, want := range map[string]struct {
		status int
		text   string
	}{
		"attached": {http.StatusOK, `"IPAddress":"10.32.0.1"`},
		"other":    {http.StatusOK, `"IPAddress":"172.17.0.2"`},
		"missing":  {http.StatusNotFound, "no such container"},
		"huge":     {http.StatusBadGateway, "response from Docker is too large"},
	} {
		response, err := http.Get(url + "/v1.44/containers/" + id + "/json")
		require.NoError(t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, errors.Join(err, response.Body.Close()))
		require.Equal(t, want.status, response.StatusCode, id)
		require.Contains(t, string(body), want.text, id)
	}
}
