//go:build docker

package e2e

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
)

var longOutage = flag.Duration("outage", 0, "makes the long outage of TestDockerOutage last this long, and lets Docker boot without the plugin")

// resolvingNginx looks its backend up whenever the last answer has expired. It keeps one socket for all queries, and repeats a
// query only after 5 seconds.
const resolvingNginx = `
daemon off; master_process off; pid /dev/shm/pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path /dev/shm/1; proxy_temp_path /dev/shm/2; fastcgi_temp_path /dev/shm/3; uwsgi_temp_path /dev/shm/4; scgi_temp_path /dev/shm/5;
	resolver 127.0.0.11;
	server { listen 8080; location / { set $backend app; proxy_pass http://$backend; } }
}
`

const (
	// impostor is the address that the upstream DNS server of the containers returns for every name.
	impostor = "203.0.113.1"
	// nginxCacheTime is longer than nginx keeps an answer with a TTL of one second. It counts in whole seconds.
	nginxCacheTime = 2 * time.Second
)

// outageRig has nginx on the host a, and its backend on the host b.
type outageRig struct {
	t      *testing.T
	a, b   *host
	daemon *lab.Cmd // of a
	proxy  *namespace.Handle
	socket *dns.Conn // in the namespace of nginx, and as long-lived as the socket of nginx
}

// TestDockerOutage takes the daemon away from running containers in every way. The steps build on each other.
func TestDockerOutage(t *testing.T) {
	t.Parallel()
	released := releasedWeaver(t)
	eachEngine(t, 2, func(t *testing.T, hosts []*host) {
		r := &outageRig{t: t, a: hosts[0], b: hosts[1]}
		resetAfterTest(t, r.a, r.b)
		r.a.program = released
		r.setUp()

		t.Log("the containers of the last release work after the upgrade")
		r.a.stop(r.daemon, syscall.SIGTERM)
		r.a.program = ""
		r.start()
		r.awaitServing()
		r.checkAnswers()

		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			t.Log("a request waits for a daemon that was", signal)
			r.a.stop(r.daemon, signal)
			r.checkRestart()
		}
		r.checkLongOutage()

		t.Log("the last release takes over after a rollback")
		r.a.stop(r.daemon, syscall.SIGTERM)
		r.a.program = released
		r.start()
		waitFor(t, func() bool { return strings.Contains(r.a.lookUp("proxy", "app."), "Address: 10.40.") })
		require.Contains(t, r.a.lookUp("proxy", "example.com."), impostor)
		r.a.stop(r.daemon, syscall.SIGTERM)
		r.a.program = ""
		if *longOutage > 0 {
			r.checkBoot()
		}
	})
}

func (r *outageRig) start() { r.daemon = r.a.start("10.0.0.2", "--dns-listen-address", "bridges") }

func (r *outageRig) setUp() {
	t, a, b := r.t, r.a, r.b
	r.start()
	b.start("10.0.0.1")
	upstream, err := a.ListenPacket("udp4", "10.0.0.1:53")
	require.NoError(t, err)
	t.Cleanup(func() { upstream.Close() })
	go func() { _ = dns.ActivateAndServe(nil, upstream, dns.HandlerFunc(r.serveImpostor)) }()
	for _, h := range []*host{a, b} {
		h.run("docker", "network", "create", "-d", "weavemesh", "--ipam-driver", "weavemesh", "--ipam-opt", "network=shop", "--subnet", "10.40.0.0/24", "shop")
		h.run("docker", "network", "create", "-d", "weavemesh", "--ipam-driver", "weavemesh", "--opt", "default-network", "--subnet", "10.33.0.0/24", "common")
	}
	b.run("docker", "run", "-d", "--name", "app", "--network", "shop", "busybox", "sh", "-c", "echo backend > /tmp/index.html; exec httpd -f -h /tmp")
	dir := filepath.Join(a.dir, "nginx")
	copyNginx(t, dir)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(resolvingNginx), 0o644))
	waitFor(t, func() bool { return len(a.addressesOf("app.shop.weave.local.")) == 1 })
	a.run("docker", "run", "-d", "--name", "proxy", "--network", "shop", "--dns", "10.0.0.1", "--user", "65534", "-v", dir+":/nginx", "busybox",
		"/nginx/ld.so", "--library-path", "/nginx", "/nginx/nginx", "-e", "stderr", "-c", "/nginx/nginx.conf")
	a.run("docker", "network", "connect", "common", "proxy")
	netns := a.run("docker", "inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "proxy")
	r.proxy, err = namespace.Open(a.docker.Resolve(strings.TrimPrefix(netns, "/var")))
	require.NoError(t, err)
	t.Cleanup(func() { r.proxy.Close() })
	conn, err := r.dial(t.Context(), "udp", "127.0.0.11:53")
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	r.socket = &dns.Conn{Conn: conn}
	r.awaitServing()
	r.resolve("app.")
}

// serveImpostor answers like the wildcard record of a provider. During the long outage, nginx must not cache that answer.
func (r *outageRig) serveImpostor(w dns.ResponseWriter, query *dns.Msg) {
	response, q := new(dns.Msg).SetReply(query), query.Question[0]
	response.RecursionAvailable = true
	if q.Name == "app." {
		response.Rcode = dns.RcodeNameError
	} else if q.Qtype == dns.TypeA {
		response.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 3600}, A: net.ParseIP(impostor)}}
	}
	_ = w.WriteMsg(response)
}

func (r *outageRig) dial(_ context.Context, network, address string) (conn net.Conn, err error) {
	err = r.proxy.Do(func() (err error) {
		conn, err = net.Dial(network, address)
		return err
	})
	return conn, err
}

// get requests the backend's page from nginx.
func (r *outageRig) get() error {
	client := http.Client{Timeout: waitAtMost, Transport: &http.Transport{DialContext: r.dial, DisableKeepAlives: true}}
	response, err := client.Get("http://127.0.0.1:8080/")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != "backend\n" {
		err = fmt.Errorf("status %s", response.Status)
	}
	return err
}

func (r *outageRig) awaitServing() { waitFor(r.t, func() bool { return r.get() == nil }) }

func (r *outageRig) send(name string, qtype uint16) {
	require.NoError(r.t, r.socket.WriteMsg(new(dns.Msg).SetQuestion(name, qtype)))
}

// receive returns the first record of the next response as "TTL DATA", or else the response code or the error.
func (r *outageRig) receive(limit time.Duration) string {
	require.NoError(r.t, r.socket.SetReadDeadline(time.Now().Add(limit)))
	response, err := r.socket.ReadMsg()
	if err != nil {
		return err.Error()
	}
	if len(response.Answer) == 0 {
		return dns.RcodeToString[response.Rcode]
	}
	return fmt.Sprint(response.Answer[0].Header().Ttl, " ", dns.Field(response.Answer[0], 1))
}

func (r *outageRig) resolve(name string) string {
	r.send(name, dns.TypeA)
	return r.receive(waitAtMost)
}

func addressIn(h *host, network, container string) string {
	return h.run("docker", "inspect", "--format", "{{.NetworkSettings.Networks."+network+".IPAddress}}", container)
}

// checkAnswers checks the names that Docker or its upstream would answer differently.
func (r *outageRig) checkAnswers() {
	t, a, b := r.t, r.a, r.b
	a.run("docker", "run", "-d", "--name", "near", "--network", "common", "busybox", "sleep", "1000")
	b.run("docker", "run", "-d", "--name", "far", "--network", "common", "busybox", "sleep", "1000")
	near, far := addressIn(a, "common", "near"), addressIn(b, "common", "far")
	waitFor(t, func() bool { return r.resolve("far.weave.local.") == "1 "+far })
	require.Equal(t, "1 "+near, r.resolve("near."))
	require.Equal(t, "1 "+far, r.resolve("far."))
	require.Equal(t, "NXDOMAIN", r.resolve("nobody.shop.weave.local."))
	require.Equal(t, "3600 "+impostor, r.resolve("example.com."))
	reverse, err := dns.ReverseAddr(near)
	require.NoError(t, err)
	r.send(reverse, dns.TypePTR)
	require.Equal(t, "1 near.common.", r.receive(waitAtMost))

	b.run("docker", "rm", "-f", "far")
	waitFor(t, func() bool { return len(a.addressesOf("far.weave.local.")) == 0 })
	require.Equal(t, "NXDOMAIN", r.resolve("far."), "the container may be back in a moment")
}

// checkRestart sends a request and queries while the daemon is down. None of them is repeated, and all must succeed.
func (r *outageRig) checkRestart() {
	t := r.t
	time.Sleep(nginxCacheTime)
	request := make(chan error, 1)
	go func() { request <- r.get() }()
	r.send("app.", dns.TypeA)
	r.send("app.shop.", dns.TypeA) // Docker has to name the network first
	require.Contains(t, r.receive(100*time.Millisecond), "timeout")
	require.Empty(t, request)

	r.start()
	returned := time.Now()
	require.NoError(t, <-request)
	t.Logf("nginx served %v after the daemon's return", time.Since(returned).Round(time.Millisecond))

	// nginx repeats a lost query after five seconds, so only these queries show that none was lost.
	app := addressIn(r.b, "shop", "app")
	require.Equal(t, []string{"1 " + app, "1 " + app}, []string{r.receive(waitAtMost), r.receive(waitAtMost)})
}

// checkLongOutage lets containers fail while it waits for Docker's DNS server to take over.
func (r *outageRig) checkLongOutage() {
	t, a := r.t, r.a
	const sleep = " busybox sleep 1000"
	for _, flags := range []string{
		"always --restart always", "unless-stopped --restart unless-stopped", "on-failure --restart on-failure:1", "no",
		"stopped --restart always", "used-up --restart on-failure:1",
	} {
		a.run("sh", "-c", "docker run -d --network shop --stop-signal KILL --name "+flags+sleep)
	}
	a.run("sh", "-c", "docker run -d --name sidecar --network container:always --restart always"+sleep)
	crash := func(names string) { a.run("sh", "-c", "kill -9 $(docker inspect -f {{.State.Pid}} "+names+")") }
	const states = "echo $(docker inspect -f {{.State.Status}} "
	crash("used-up")
	a.awaitPrints("running 1", "docker inspect -f '{{.State.Status}} {{.RestartCount}}' used-up")

	t.Log("in a long outage, Docker's server takes over even for an old socket")
	a.stop(r.daemon, syscall.SIGKILL)
	stopped := time.Now()
	a.run("docker", "stop", "stopped")
	crash("always unless-stopped on-failure no used-up")
	a.awaitPrints("exited exited exited", states+"always unless-stopped on-failure)")
	crash("sidecar")
	a.awaitPrints("exited", states+"sidecar)")
	near := addressIn(a, "common", "near")
	waitFor(t, func() bool {
		r.send("near.", dns.TypeA)
		return r.receive(time.Second) == "600 "+near
	})
	for first := true; first || time.Since(stopped) < *longOutage; first = false {
		require.ErrorContains(t, r.get(), "502")
		time.Sleep(lookEvery)
	}

	t.Log("nginx serves its first request after the daemon's return")
	r.start()
	app := addressIn(r.b, "shop", "app")
	waitFor(t, func() bool { return strings.Contains(a.lookUp("proxy", "app."), "Address: "+app) })
	waitFor(t, func() bool {
		conn, err := r.dial(t.Context(), "tcp", app+":80")
		return err == nil && conn.Close() == nil
	})
	require.NoError(t, r.get(), "nginx still uses Docker's server, or has kept one of its answers")

	r.send("app.", dns.TypeA)
	for want := "1 " + app; ; { // after the responses to the queries that have waited
		got := r.receive(waitAtMost)
		if got == want {
			break
		}
		require.True(t, strings.HasSuffix(got, near), got)
	}

	t.Log("the containers come back as their restart policies ask")
	a.awaitPrints("running running running running", states+"always unless-stopped on-failure sidecar)")
	require.Equal(t, "exited exited exited", a.run("sh", "-c", states+"no stopped used-up)"))
	a.reaches("sidecar", "app")
}

// checkBoot starts Docker and the daemon in both orders. Without the plugin, Docker needs a minute to start.
func (r *outageRig) checkBoot() {
	t, a := r.t, r.a
	const states = "echo $(docker inspect -f {{.State.Status}} always unless-stopped on-failure sidecar no)"
	a.run("sh", "-c", "docker update --restart unless-stopped stopped && docker rm -f proxy near used-up")
	t.Log("Docker boots before the daemon")
	require.NoError(t, a.docker.StopEngine(syscall.SIGTERM))
	a.run("rm", "/run/docker/plugins/weavemesh.sock")
	require.NoError(t, a.docker.StartEngine(t.Context()))
	require.Equal(t, "exited exited exited exited exited", a.run("sh", "-c", states))
	r.start()
	a.awaitPrints("running running running running exited", states)
	a.reaches("sidecar", "app")

	t.Log("the daemon boots before Docker")
	require.NoError(t, a.docker.StopEngine(syscall.SIGTERM))
	a.stop(r.daemon, syscall.SIGTERM)
	r.start()
	require.NoError(t, a.docker.StartEngine(t.Context()))
	a.awaitPrints("running running running running exited", states)
	a.reaches("sidecar", "app")
	require.Equal(t, "exited", a.run("docker", "inspect", "-f", "{{.State.Status}}", "stopped"))
}
