package e2e

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// TestLaptop runs "weaver forward" and "weaver proxy" as an ordinary user, with curl as their client.
func TestLaptop(t *testing.T) {
	curl := labtest.RequireTool(t, "curl", "curl")
	t.Parallel()
	l := labtest.New(t)
	weaver := labtest.PublicProgram(t, weaverPath(t))
	program, password := filepath.Join(filepath.Dir(weaver), "weaver-station"), filepath.Join(filepath.Dir(weaver), "password")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, "github.com/overweave/overweave/examples/weaver/weaver-station").CombinedOutput()
	require.NoError(t, err, string(out))
	require.NoError(t, os.WriteFile(password, []byte("\uFEFF"+stationPassword+"\r\n"), 0o600))
	require.NoError(t, os.Chmod(program, 0o755))
	require.NoError(t, os.Chmod(password, 0o644))

	lan, err := l.Switch("underlay")
	require.NoError(t, err)
	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(resolvConf, []byte("nameserver 192.168.7.5\n"), 0o644))
	h := &member{host: addHost(t, l, "10.99.0.1")}
	h.args = append(slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" }),
		"--mode=bridge", "--password", stationPassword, "--resolv-conf", resolvConf)
	_, err = lan.Join(h.Host, netip.MustParsePrefix("10.99.0.1/24"))
	require.NoError(t, err)
	laptop, err := l.Host("laptop")
	require.NoError(t, err)
	_, err = lan.Join(laptop, netip.MustParsePrefix("10.99.0.2/24"))
	require.NoError(t, err)
	addOffice(t, l, h.host)
	h.run(weaverPath(t))
	h.says("network", "create", "shop")
	shop := h.tenant("shop-web", api.AttachRequest{Network: "shop", Names: []string{"web"}}).Namespace
	servePage(t, shop, "shop")
	uploads, err := shop.Listen("tcp", ":81")
	require.NoError(t, err)
	defer uploads.Close()
	servePage(t, h.tenant("web", api.AttachRequest{Names: []string{"web"}}).Namespace, "default")
	servePage(t, h.Namespace, "underlay")
	servePage(t, laptop.Namespace, "laptop")

	start := func(ready string, args ...string) *lab.Cmd {
		cmd := laptop.Command(context.Background(), weaver, append(args, "--peer", "10.99.0.1", "--password-file", password)...)
		cmd.Dir, cmd.Stderr = "/", t.Output()
		if labtest.CanSwitchUser() {
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		}
		stdout, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		line, _ := bufio.NewReader(stdout).ReadString('\n')
		require.Equal(t, ready+"\n", line)
		return cmd
	}
	holdsAddresses := func() bool {
		r := h.report()
		return slices.ContainsFunc(r.IPAM.Entries, func(e ipam.Entry) bool { return e.Peer != r.Router.Name })
	}
	brief := start("Forwarding 127.0.0.1:5432 to db.shop:5432", "forward", "db.shop:5432")
	require.True(t, holdsAddresses())
	end(t, brief, syscall.SIGTERM)
	waitFor(t, func() bool { return !holdsAddresses() })

	forward := start("Forwarding 127.0.0.1:8080 to web.shop:80", "forward", "8080:web.shop:80", "8081:web.shop:81")
	proxy := start("SOCKS5 proxy on 127.0.0.1:1080", "proxy")

	fetch := func(args ...string) string {
		cmd := laptop.Command(t.Context(), curl, append([]string{"-q", "--silent", "--max-time", "5"}, args...)...)
		cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // without the user's proxy settings
		page, _ := cmd.Output()
		return string(page)
	}
	viaProxy := func(host string) string { return fetch("--socks5-hostname", "127.0.0.1:1080", "http://"+host) }
	works := func() bool {
		return fetch("http://127.0.0.1:8080") == "shop" && viaProxy("web") == "default" && viaProxy("web.shop.weave.local") == "shop"
	}
	waitFor(t, works)
	require.Equal(t, "shop", fetch("http://[::1]:8080"))
	h.says("expose")
	h.says("route", "add", "192.168.7.0/24")
	waitFor(t, func() bool { return viaProxy("nas.office.example") == "nas" })
	require.Empty(t, viaProxy("unrouted.office.example"))
	for _, outside := range []string{"10.99.0.1", "127.0.0.1", "localhost"} {
		require.NotEmpty(t, fetch("http://"+outside))
		require.Empty(t, viaProxy(outside))
	}

	h.run(h.program)
	waitFor(t, works)

	at(t, laptop, "eth0", func(link netlink.Link) error { // the laptop gets another address
		addr := &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(10, 99, 0, 2), Mask: net.CIDRMask(24, 32)}}
		if err := netlink.AddrDel(link, addr); err != nil {
			return err
		}
		addr.IP = net.IPv4(10, 99, 0, 3)
		return netlink.AddrAdd(link, addr)
	})
	waitFor(t, works)
	waitFor(t, func() bool { // the stations replace their TCP connections, which carry names and addresses
		list := h.report().Router.Connections
		return len(list) == 4 && !slices.ContainsFunc(list, func(c mesh.ConnStatus) bool { return c.Address.Addr().String() != "10.99.0.3" })
	})
	var client net.Conn
	require.NoError(t, laptop.Do(func() (err error) { client, err = net.Dial("tcp", "127.0.0.1:8081"); return err }))
	defer client.Close()
	upload, err := uploads.Accept()
	require.NoError(t, err)
	defer upload.Close()
	_, err = io.WriteString(client, "x")
	require.NoError(t, err)
	require.NoError(t, upload.SetDeadline(time.Now().Add(waitAtMost)))
	_, err = upload.Read(make([]byte, 1))
	require.NoError(t, err)
	end(t, forward, syscall.SIGTERM)
	_, err = io.ReadAll(upload)
	require.ErrorIs(t, err, syscall.ECONNRESET, "the end of the forward aborts an upload")
	end(t, proxy, syscall.SIGTERM)
}

// addOffice connects a host to a LAN with the machine nas.office.example, which is also the LAN's DNS server.
func addOffice(t *testing.T, l *lab.Lab, gateway *host) {
	lan, err := l.Switch("office")
	require.NoError(t, err)
	nas, err := l.Host("nas")
	require.NoError(t, err)
	_, err = lan.Join(nas, netip.MustParsePrefix("192.168.7.5/24"))
	require.NoError(t, err)
	_, err = lan.Join(gateway.Host, netip.MustParsePrefix("192.168.7.1/24"))
	require.NoError(t, err)
	require.NoError(t, gateway.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	servePage(t, nas.Namespace, "nas")
	conn, err := nas.ListenPacket("udp", ":53")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	addrs := map[string]net.IP{"nas.office.example.": net.IPv4(192, 168, 7, 5), "unrouted.office.example.": net.IPv4(10, 99, 0, 1)}
	server := &miekg.Server{PacketConn: conn, Handler: miekg.HandlerFunc(func(w miekg.ResponseWriter, query *miekg.Msg) {
		response, q := new(miekg.Msg).SetReply(query), query.Question[0]
		if addr := addrs[strings.ToLower(q.Name)]; addr != nil && q.Qtype == miekg.TypeA {
			response.Answer = []miekg.RR{&miekg.A{Hdr: miekg.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: addr}}
		}
		_ = w.WriteMsg(response)
	})}
	go func() { _ = server.ActivateAndServe() }()
}

// servePage serves a text on port 80.
func servePage(t *testing.T, ns *lab.Namespace, text string) {
	l, err := ns.Listen("tcp", ":80")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		_ = http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) }))
	}()
}
