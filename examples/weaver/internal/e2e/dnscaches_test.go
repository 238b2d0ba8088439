package e2e

import (
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// cdnServer is the upstream name server of TestRealCaches, and cdnPrefix starts the addresses in its answers.
const cdnServer, cdnPrefix = "192.168.7.5", "203.0.113."

// A cdn has the outside names of TestRealCaches.
type cdn struct {
	t    *testing.T
	edge atomic.Int32 // the last byte of the address of edge.cdn.example, whose TTL is one second
}

// addCDN connects a host to a machine with the name server and with a server at each address of the names.
func (h *host) addCDN() *cdn {
	c, site := &cdn{t: h.t}, h.container("cdn")
	c.edge.Store(1)
	script := "link add cdn up type veth peer name eth0 netns " + site.Path() + "\naddr add 192.168.7.6/24 dev cdn\n"
	inside := "link set lo up\nlink set eth0 up\naddr add " + cdnServer + "/24 dev eth0\nroute add local " + cdnPrefix + "0/24 dev lo\n"
	for i, ns := range []*lab.Namespace{h.Namespace, site} {
		cmd := ns.Command(h.t.Context(), labtest.RequireTool(h.t, "ip", "iproute2"), "-batch", "-")
		cmd.Stdin = strings.NewReader([]string{script, inside}[i])
		out, err := cmd.CombinedOutput()
		require.NoError(h.t, err, "%s", out)
	}
	routeVia(h.t, h.Namespace, cdnPrefix+"0/24", cdnServer)
	setForwarding(h.t, h.Namespace, "1")
	serveSite(h.t, site, "cdn", "")
	udp, err := site.ListenPacket("udp4", cdnServer+":53")
	require.NoError(h.t, err)
	tcp, err := site.Listen("tcp4", cdnServer+":53")
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _, _ = udp.Close(), tcp.Close() })
	go func() { _ = dns.ActivateAndServe(nil, udp, c) }()
	go func() { _ = dns.ActivateAndServe(tcp, nil, c) }()
	return c
}

func (c *cdn) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	reply, q := new(dns.Msg).SetReply(query), query.Question[0]
	add := func(section *[]dns.RR, format string, args ...any) {
		rr, err := dns.NewRR(fmt.Sprintf(format, args...))
		if assert.NoError(c.t, err) {
			*section = append(*section, rr)
		}
	}
	name := strings.ToLower(q.Name)
	target := map[string]string{"api.shop.example.": "edge.cdn.example.", "www.shop.example.": "web.cdn.example."}[name]
	if label, below := strings.CutSuffix(name, ".assets.example."); below {
		add(&reply.Answer, "assets.example. 300 DNAME cdn.example.")
		target = label + ".cdn.example."
	}
	if target != "" {
		add(&reply.Answer, "%s 300 CNAME %s", name, target)
		name = target
	}
	switch {
	case q.Qtype != dns.TypeA:
		add(&reply.Ns, "cdn.example. 300 SOA ns.cdn.example. admin.cdn.example. 1 1 1 1 300")
	case name == "edge.cdn.example.":
		add(&reply.Answer, "%s 1 A %s%d", name, cdnPrefix, c.edge.Load())
	case name == "big.example.": // it needs TCP
		for i := range 100 {
			add(&reply.Answer, "%s 300 A %s%d", name, cdnPrefix, 100+i)
		}
	default: // each first letter has its own address
		add(&reply.Answer, "%s 300 A %s%d", name, cdnPrefix, 10+name[0]%32)
	}
	reply.RecursionAvailable = true
	if query.IsEdns0() != nil {
		reply.SetEdns0(1232, false)
	}
	if w.LocalAddr().Network() == "udp" {
		reply.Truncate(dns.MinMsgSize)
	}
	_ = w.WriteMsg(reply)
}

// A cachingJob is a workload that resolves names via its own cache at 127.0.0.53.
type cachingJob struct {
	*lab.Namespace
	host *host
	att  api.Attachment
}

func (h *host) cachingJob(name string) *cachingJob {
	j := &cachingJob{Namespace: h.container(name), host: h}
	j.att.ID = name
	j.restrict("any")
	return j
}

func (j *cachingJob) restrict(list string) {
	j.att = j.host.attach(api.AttachRequest{ID: j.att.ID, NetNS: j.Path(), DefaultRoute: true, Resolver: true, AllowTo: list})
}

// run starts the cache, and waits until it answers for a name of its own.
func (j *cachingJob) run(cmd *lab.Cmd) {
	t := j.host.t
	var log strings.Builder
	cmd.Stderr = &log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("%s:\n%s", j.att.ID, &log)
		}
	})
	waitFor(t, func() bool { return askDNS(t.Context(), j.Namespace, "127.0.0.53:53", "localhost.", dns.TypeA) != nil })
}

func (j *cachingJob) runUnbound() {
	config := j.host.writeFile("unbound.conf", fmt.Sprintf(`server:
		interface: 127.0.0.53
		do-ip6: no
		username: ""
		pidfile: ""
		directory: ""
		use-syslog: no
		module-config: iterator
		forward-zone:
		name: .
		forward-addr: %s
		`, j.att.Resolver))
	j.run(j.Command(j.host.t.Context(), labtest.RequireTool(j.host.t, "unbound", "unbound"), "-d", "-c", config))
}

func (j *cachingJob) runResolved() {
	system := newResolvedSystem(j.host.t, j.Namespace)
	system.configure("DNS="+j.att.Resolver.String(), "DNSSEC=no", "LLMNR=no", "MulticastDNS=no")
	j.run(system.debian(j.host.t.Context(), "systemd-resolved"))
}

// ask sends a query to the cache.
func (j *cachingJob) ask(name string, qtype uint16) *dns.Msg {
	t := j.host.t
	conn, err := j.DialContext(t.Context(), "tcp", "127.0.0.53:53")
	require.NoError(t, err)
	defer conn.Close()
	response, _, err := (&dns.Client{Timeout: waitAtMost}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, qtype), &dns.Conn{Conn: conn})
	require.NoError(t, err, "%s asks for %s", j.att.ID, name)
	return response
}

// reach resolves a name via the cache, and requires that its addresses are open. It returns the last address.
func (j *cachingJob) reach(name string) (addr string) {
	t := j.host.t
	t.Helper()
	response := j.ask(name, dns.TypeA)
	for _, rr := range response.Answer {
		if a, is := rr.(*dns.A); is {
			addr = a.A.String()
			awaitCall(t, j, addr, "cdn 192.168.7.6")
		}
	}
	require.NotEmpty(t, addr, "%s got %s", j.att.ID, response)
	return addr
}

// TestRealCaches checks with systemd-resolved and unbound that a workload can use whatever its cache holds for an allowed name.
func TestRealCaches(t *testing.T) {
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	h := newHost(t)
	names := h.addCDN()
	h.serveDNS()
	h.args = append(h.args, "--mode", "bridge", "--expose", "--dns-listen-address", "bridges", "--flow-records", "--log-level", "info",
		"--resolv-conf", h.writeFile("resolv.conf", "nameserver "+cdnServer+"\n"))
	daemon := h.start()
	h.awaitExposed()
	jobs := []*cachingJob{h.cachingJob("resolved"), h.cachingJob("unbound")}
	jobs[0].runResolved()
	jobs[1].runUnbound()
	moveEdge := func() { // the alias outlasts the address, so a cache may ask for the target alone
		want := fmt.Sprint(cdnPrefix, names.edge.Add(1))
		for _, j := range jobs {
			waitFor(t, func() bool { return j.reach("api.shop.example.") == want })
		}
	}

	const list = "api.shop.example:80, www.shop.example:80, *.assets.example:80, big.example:80"
	for _, j := range jobs {
		t.Log(j.att.ID, "gets its first list")
		conn, err := j.DialContext(t.Context(), "tcp", net.JoinHostPort(j.reach("api.shop.example."), "80"))
		require.NoError(t, err)
		defer conn.Close()
		greeting(conn, waitAtMost)
		j.reach("img.assets.example.")
		unlisted := j.reach("other.example.")
		j.restrict(list)
		require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
		_, err = conn.Write([]byte{0})
		require.NoError(t, err)
		_, err = io.ReadFull(conn, make([]byte, 1))
		require.NoError(t, err, "the open connection")
		require.Equal(t, "timeout", callSite(j, unlisted))
		for _, name := range []string{"img.assets.example.", "js.assets.example.", "big.example."} {
			j.reach(name)
		}

		t.Log(j.att.ID, "asks as a browser does")
		for _, qtype := range []uint16{dns.TypeHTTPS, dns.TypeAAAA, dns.TypeTXT} {
			require.Equal(t, dns.RcodeSuccess, j.ask("www.shop.example.", qtype).Rcode)
		}
		j.reach("www.shop.example.")

		t.Log(j.att.ID, "gets a wider list")
		require.Equal(t, dns.RcodeNameError, j.ask("late.example.", dns.TypeA).Rcode)
		j.restrict(list + ", late.example:80")
		j.reach("late.example.")
	}
	moveEdge()

	t.Log("the denied name is reported")
	h.awaitOutput("no allow-to rule of unbound matches the name late.example", "flows", "--denied")
	h.awaitMetric(`weaver_dns_questions_total\{kind="restricted"\} [1-9]`)
	require.Contains(t, h.says("status"), "questions for names that allow-to lists lack")
	require.NotContains(t, h.says("status"), "--dns-allow")
	log, err := os.ReadFile(h.log)
	require.NoError(t, err)
	require.Regexp(t, `name denied by access rules.*late\.example`, string(log))

	t.Log("restart")
	end(t, daemon, syscall.SIGTERM)
	h.start()
	waitFor(t, func() bool { return len(h.report().DNS.Server.Addresses) > 0 }) // an earlier query would time out
	for _, j := range jobs {
		j.reach("img.assets.example.")
	}
	moveEdge()
}
