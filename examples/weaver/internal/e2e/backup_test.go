package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// backupHosts returns the hosts a, b and c, without daemons.
func backupHosts(t *testing.T) (hosts []*member) {
	labtest.RequireTAP(t)
	l := labtest.New(t)
	lan, err := l.Switch("underlay")
	require.NoError(t, err)

	addrs := []string{"10.99.0.1", "10.99.0.2", "10.99.0.3"}
	for i, nickname := range []string{"a", "b", "c"} {
		m := &member{host: addHost(t, l, addrs[i]), peers: addrs}
		m.serveDNS()
		m.args = append(m.args, "--nickname", nickname, "--mode=bridge", "--ipalloc-init=consensus=3",
			"--ipalloc-range=10.32.0.0/12,fd00:1::/48", "--password=correct-horse-battery", "--name", fmt.Sprint("02::", i+1))

		_, err := lan.Join(m.Host, netip.MustParsePrefix(addrs[i]+"/24"))
		require.NoError(t, err)
		hosts = append(hosts, m)
	}
	return hosts
}

// runningBackupHosts is like backupHosts, but starts the daemons.
func runningBackupHosts(t *testing.T) []*member {
	hosts := backupHosts(t)
	for _, h := range hosts {
		h.run(weaverPath(t))
	}
	return hosts
}

// wipe kills the daemon, and removes its devices, rules and files.
func (m *member) wipe(attached api.Attachment) {
	m.powerOff(m.daemon, attached)
	m.daemon = nil
	m.reset()
	m.deleteFiles()
}

func (m *member) deleteFiles() {
	files, err := filepath.Glob(filepath.Join(m.dir, "db-*"))
	require.NoError(m.t, err)
	for _, file := range files {
		require.NoError(m.t, os.RemoveAll(file))
	}
}

// TestExportWipeApply restores three hosts that have lost everything, even their peer names.
func TestExportWipeApply(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := runningBackupHosts(t)

	a, b, c := hosts[0], hosts[1], hosts[2]
	var before []api.Attachment
	for i, r := range []api.AttachRequest{
		{ID: "db", Keep: true, AllowFrom: "web", AllowTo: "none"},
		{ID: "web", Movable: true},
		{ID: "stranger", Keep: true},
	} {
		r.TAP = true
		r.Network = "shop"
		r.Names = []string{r.ID}
		r.DefaultRoute = true
		hosts[i].says("network", "create", "shop")
		before = append(before, hosts[i].attach(r))
	}
	a.inside("expose", "--name", "gateway")
	b.inside("dns-add", printer, "--name", "printer")
	c.says("route", "add", "--network", "shop", officeLAN)
	c.says("network", "expose", "shop")
	_, err := b.client().WeaveNet(t.Context(), http.MethodPut, fmt.Sprintf("/name/web/%s?fqdn=www.weave.local", before[1].Addresses[0].Addr()))
	require.NoError(t, err)

	text := a.says("export")
	require.Contains(t, text, "[web.shop.weave.local, www.shop.weave.local]")
	require.NotContains(t, text, "correct-horse")
	file := a.writeFile("cluster.yaml", text)

	for i, h := range hosts {
		h.wipe(before[i])
	}
	for i, h := range hosts {
		h.args = append(h.args, "--name", fmt.Sprint("02::", 9-i))
		h.run(weaverPath(t))
	}

	mistake := strings.Replace(text, `allowFrom: "web"`, `allowFrom: "example.com"`, 1)
	line := 1 + strings.Count(mistake[:strings.Index(mistake, "example.com")], "\n")
	c.refuses(fmt.Sprintf("wrong.yaml: line %d: invalid rule", line), "apply", "-f", c.writeFile("wrong.yaml", mistake))
	require.Contains(t, a.says("apply", "-f", file, "--dry-run"), "missing  network shop")
	require.Empty(t, a.report().Attachments)

	// Each host resumes its guest before the next host applies the file.
	var guests []*lab.Namespace
	for i, h := range hosts {
		old := before[i]
		require.Contains(t, h.says("apply", "-f", file), "created  workload "+old.ID+": parked")

		resumed := h.attach(api.AttachRequest{ID: old.ID, TAP: true})
		require.Equal(t, old.Addresses, resumed.Addresses)
		require.Equal(t, old.MAC, resumed.MAC)
		require.Equal(t, old.Gateway, resumed.Gateway)
		guests = append(guests, stockGuest(t, h.Namespace, resumed.Port, old.MAC, old.Addresses...))
	}

	db, web, stranger := guests[0], guests[1], guests[2]
	for family := range 2 {
		dbAddr, webAddr := before[0].Addresses[family].Addr(), before[1].Addresses[family].Addr()
		requireReach(t, web, db, dbAddr)
		requireReach(t, stranger, web, webAddr)
		requireDropped(t, stranger, db, dbAddr)
		requireDropped(t, db, web, webAddr)
	}
	requireReach(t, stranger, c.Namespace, before[2].Gateway)
	requireDropped(t, web, b.Namespace, before[1].Gateway)
	a.awaitRoutes(officeLAN, "shop")
	waitFor(t, func() bool { return strings.Contains(fmt.Sprint(c.names()), "printer") })
	waitFor(t, func() bool { return strings.Contains(fmt.Sprint(c.names()), "gateway") })

	// The second time, the file comes from an editor on Windows.
	for _, h := range hosts {
		cmd := exec.Command(weaverPath(t), "apply", "-f", "-", "--http-addr", h.socket())
		cmd.Stdin = strings.NewReader("\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"))
		stdout, stderr, code := run(t, cmd)
		require.Zero(t, code, stdout+stderr)
		require.Regexp(t, "^0 created", stdout)
	}
	peerNames := regexp.MustCompile("peer: .*")
	require.Equal(t, peerNames.ReplaceAllString(text, ""), peerNames.ReplaceAllString(c.says("export"), ""))

	stdout, _, code := a.weaver("apply", "-f", a.writeFile("wider.yaml", strings.ReplaceAll(text, `"none"`, "any")))
	require.Equal(t, 3, code)
	require.Contains(t, stdout, `differs  workload db: allowTo is "none"`)
}

// TestGuestsOutlastTheStateFile restarts a daemon without its files, while two guests with lists keep running.
func TestGuestsOutlastTheStateFile(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := runningBackupHosts(t)
	a, b := hosts[0], hosts[1]

	start := func(h *member, r api.AttachRequest) (*lab.Namespace, netip.Addr) {
		r.TAP = true
		r.Network = "shop"
		r.Names = []string{r.ID}
		h.says("network", "create", "shop")
		att := h.attach(r)
		return stockGuest(t, h.Namespace, att.Port, att.MAC, att.Addresses...), att.Addresses[0].Addr()
	}
	web, _ := start(a, api.AttachRequest{ID: "web"})
	stranger, _ := start(a, api.AttachRequest{ID: "stranger"})
	kept, keptAddr := start(b, api.AttachRequest{ID: "kept", Keep: true, AllowFrom: "web"})
	movable, movableAddr := start(b, api.AttachRequest{ID: "movable", Movable: true, AllowFrom: "web"})
	requireReach(t, web, kept, keptAddr)
	file := b.writeFile("cluster.yaml", a.says("export"))

	end(t, b.daemon, syscall.SIGTERM)
	b.daemon = nil
	b.deleteFiles()
	b.run(weaverPath(t))

	_, next := start(b, api.AttachRequest{ID: "next"})
	require.NotEqual(t, keptAddr, next)
	b.says("detach", "next") // it may have the IPv6 address, which a TAP device does not reveal

	requireReach(t, web, movable, movableAddr)
	requireDropped(t, stranger, movable, movableAddr)

	problems, _, _ := b.weaver("status", "problems")
	require.Equal(t, 1, strings.Count(problems, "access rules is lost"), problems)

	_, warnings, code := a.weaver("export")
	require.Equal(t, 3, code, warnings)

	applied, _, _ := b.weaver("apply", "-f", file)
	require.Contains(t, applied, "created  workload kept")
	requireReach(t, web, kept, keptAddr)
	requireDropped(t, stranger, kept, keptAddr)
}

// requireDropped checks that a connection is neither accepted nor refused.
func requireDropped(t *testing.T, from, to *lab.Namespace, at netip.Addr) {
	t.Helper()
	l, err := to.Listen("tcp", netip.AddrPortFrom(at, 0).String())
	require.NoError(t, err)
	defer l.Close()

	err = from.Do(func() error {
		_, err := net.DialTimeout("tcp", l.Addr().String(), 500*time.Millisecond)
		return err
	})
	require.ErrorContains(t, err, "timeout")
}

// TestBackupBesideTheLastRelease also rolls a host back after it has applied a file.
func TestBackupBesideTheLastRelease(t *testing.T) {
	released := releasedWeaver(t)
	t.Parallel()
	hosts := backupHosts(t)
	a, b, c := hosts[0], hosts[1], hosts[2]
	a.run(weaverPath(t))
	b.run(released)
	c.run(weaverPath(t))

	c.attach(api.AttachRequest{ID: "lost", TAP: true})
	kept := a.attach(api.AttachRequest{ID: "kept", TAP: true, Keep: true, AllowFrom: "none"})
	b.says("route", "add", officeLAN)
	a.awaitRoutes(officeLAN)
	end(t, c.daemon, syscall.SIGKILL)

	text, warnings, code := a.weaver("export")
	require.Equal(t, 3, code)
	require.Contains(t, warnings, "(c): ")
	require.Equal(t, 1, strings.Count(text, "missed: "))
	require.Contains(t, text, officeLAN)

	// The further host makes the request larger than any other request may be.
	text += "  - nickname: d\n    missed: " + strings.Repeat("x", 2<<20)
	a.says("detach", "kept")
	a.says("apply", "-f", a.writeFile("cluster.yaml", text))

	a.run(released)
	resumed := a.attach(api.AttachRequest{ID: "kept", TAP: true})
	require.Equal(t, kept.Addresses, resumed.Addresses)
	require.Equal(t, "none", resumed.AllowFrom)
}
