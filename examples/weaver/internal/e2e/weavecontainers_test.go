package e2e

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestWeaveAddresses checks the output of attach, detach, expose, hide and ps with all forms of addresses.
func TestWeaveAddresses(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newCLIHost(t)
	h.refuses(1, "Link not found", "ps")
	h.alone()
	h.run("c1", "c1.weave.local")
	h.run("c2", "")

	h.prints("10.2.1.1 10.2.2.1 10.32.5.1\n", "attach", "10.2.1.1/24", "ip:10.2.2.1/24", "net:10.32.5.0/24", "c1")
	h.requireAddresses("c1", "10.2.1.1/24 10.2.2.1/24 10.32.5.1/24")
	require.ElementsMatch(t, []string{"10.2.1.1", "10.2.2.1", "10.32.5.1"}, strings.Fields(h.output("dns-lookup", "c1")))
	h.prints("10.2.1.1 10.32.5.1\n", "detach", "10.2.1.1/24", "net:10.32.5.0/24", "c1")
	h.requireAddresses("c1", "10.2.2.1/24")
	h.prints("10.2.2.1\n", "dns-lookup", "c1")
	h.prints("10.2.2.1\n", "detach", "ip:10.2.2.1/24", "c1")
	h.prints("\n", "ps", "c1")
	h.prints("", "dns-lookup", "c1")
	h.prints("\n", "detach", "c1")

	h.prints("10.32.0.1\n", "attach", "c1")
	h.prints("10.32.0.1\n", "attach", "c1")
	h.prints("10.32.0.2\n", "attach", "net:default", "c2")
	h.prints("10.2.1.1 10.32.5.1\n", "attach", "10.2.1.1/24", "net:10.32.5.0/24", "c1")
	h.requireAddresses("c1", "10.32.0.1/12 10.2.1.1/24 10.32.5.1/24")
	mac := `([0-9a-f]{2}:){5}[0-9a-f]{2}`
	require.Regexp(t, "^weave:expose "+mac+"\nc1 "+mac+" 10.32.0.1/12 [^\n]*\nc2 "+mac+" 10.32.0.2/12\n$", h.output("ps", "weave:expose", "c1", "none", "c2"))
	require.Len(t, regexp.MustCompile(`(?m)^\S{1,12} `+mac+`( |$)`).FindAllString(h.output("ps"), -1), 3)

	for range 2 {
		h.prints("10.2.7.1 10.32.0.3\n", "expose", "10.2.7.1/24", "net:default")
	}
	h.requireAddresses("weave:expose", "10.2.7.1/24 10.32.0.3/12")
	for range 2 {
		h.prints("10.2.7.1\n", "hide", "10.2.7.1/24")
	}
	h.requireAddresses("weave:expose", "10.32.0.3/12")
	h.prints("10.32.0.3\n", "hide")
	h.prints("\n", "hide")
	h.requireAddresses("weave:expose", "")

	h.prints("10.32.0.1 10.32.5.1\n", "detach", "c1") // the default subnet is the whole range
	h.requireAddresses("c1", "10.2.1.1/24")

	id := fmt.Sprintf("%x", "c1") + strings.Repeat("0", 60)
	h.refuses(1, "Unable to claim: address 10.2.1.1/24 already in use by "+id+"\n", "attach", "10.2.1.1/24", "c2")
	h.refuses(1, "invalid subnet - bits after network prefix are not all zero: 10.2.3.2/30\n", "attach", "net:10.2.3.2/30", "c2")
	h.refuses(1, "invalid subnet - smaller than minimum size 4: 10.2.3.2/31\n", "attach", "net:10.2.3.2/31", "c2")
	h.refuses(1, "range 10.99.0.0/24 out of bounds: 10.32.0.0/12\n", "attach", "net:10.99.0.0/24", "c2")
	h.refuses(1, "invalid CIDR address: 999.1.1.1/24\n", "attach", "999.1.1.1/24", "c2")
	h.refuses(1, "Usage:\n", "attach", "10.2.1.1", "c2")
	h.refuses(1, "Usage:\n", "attach", "c2", "10.2.1.1/24")
	h.refuses(1, "unable to inspect container none: No such container: none\n", "attach", "none")
	h.end("c2")
	h.refuses(1, "container "+fmt.Sprintf("%x", "c2")+strings.Repeat("0", 60)+" not running\n", "attach", "c2")
	h.requireAddresses("c1", "10.2.1.1/24")
}

// requireAddresses checks the addresses that ps prints for a container.
func (h *cliHost) requireAddresses(name, want string) {
	h.t.Helper()
	fields := strings.Fields(h.output("ps", name))
	require.GreaterOrEqual(h.t, len(fields), 2)
	require.Equal(h.t, want, strings.Join(fields[2:], " "))
}

// TestWeaveSubnets checks that containers and the host reach each other inside a subnet, and not between subnets.
func TestWeaveSubnets(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--ipalloc-default-subnet", "10.32.1.0/24")
	for name, addr := range map[string]string{"a1": "10.2.1.1/24", "a2": "10.2.1.2/24", "b1": "10.2.2.1/24"} {
		h.run(name, "")
		h.prints(strings.TrimSuffix(addr, "/24")+"\n", "attach", addr, name)
	}
	h.run("c1", "")
	h.prints("10.32.1.1\n", "attach", "c1")
	check := func(exposed ...string) {
		t.Helper()
		require.True(t, h.reaches("a1", "10.2.1.2"))
		require.False(t, h.reaches("a1", "10.2.2.1"))
		require.False(t, h.reaches("c1", "10.2.2.1"))
		for _, addr := range []string{"10.2.1.1", "10.32.1.1"} {
			want := strings.Contains(strings.Join(exposed, " "), addr)
			require.NoError(t, h.Do(func() error { require.Equal(t, want, answers(addr), addr); return nil }))
		}
	}
	check()
	h.output("expose", "10.2.1.100/24")
	check("10.2.1.1")
	require.NotContains(t, h.rules(), "overweave-weave subnet-routes", "the host routes for any machine")
	h.output("expose")
	check("10.2.1.1", "10.32.1.1")
	h.output("hide", "10.2.1.100/24")
	check("10.32.1.1")
	h.output("hide")
	check()
}

// TestWeaveReusedAddress checks that the address of a container that has ended can be claimed at once, and is reached at the new
// place.
func TestWeaveReusedAddress(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	h.run("observer", "")
	h.output("attach", "10.32.0.9/12", "observer")
	h.run("old", "")
	h.output("attach", "10.32.0.5/12", "old")
	require.True(t, h.reaches("observer", "10.32.0.5"))
	h.end("old")
	h.run("new", "")
	h.prints("10.32.0.5\n", "attach", "10.32.0.5/12", "new")
	require.True(t, h.reaches("observer", "10.32.0.5"))
	h.end("new")
	h.prints("10.32.0.5\n", "attach", "10.32.0.5/12", "observer")
	h.requireAddresses("observer", "10.32.0.9/12 10.32.0.5/12")

	h.run("restarted", "")
	first := h.output("attach", "restarted")
	h.end("restarted")
	h.run("restarted", "")
	h.prints(first, "attach", "restarted")
}

// TestWeaveAddressOfTwoSubnets: the default subnet contains the other one, so the container has one address with two prefixes. It is
// not free while the container uses it.
func TestWeaveAddressOfTwoSubnets(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	h.run("c1", "")
	h.prints("10.32.0.1\n", "attach", "c1")
	h.prints("10.32.0.1\n", "attach", "net:10.32.0.0/24", "c1")
	h.output("detach", "c1")
	h.prints("\n", "ps", "c1")
}

// TestWeaveNames checks the commands for names.
func TestWeaveNames(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--dns-listen-address=127.0.0.1:53") // the default depends on this machine's resolv.conf
	h.run("c1", "SeeThree.weave.local")
	h.run("c2", "outside.example.com")
	h.output("attach", "10.2.1.1/24", "c1")
	h.output("attach", "10.2.1.2/24", "c2")
	h.prints("10.2.1.1\n", "dns-lookup", "seethree")
	h.prints("10.2.1.1\n", "dns-lookup", "SEETHREE.weave.local")
	h.prints("", "dns-lookup", "none")
	h.prints("", "dns-add", "10.2.1.50", "10.2.1.51", "c1")
	require.Len(t, strings.Fields(h.output("dns-lookup", "seethree")), 3)
	h.prints("", "dns-add", "10.2.1.2", "c2", "-h", "name1.weave.local")
	h.prints("", "dns-add", "c2", "-h", "name2.weave.local")
	h.prints("", "dns-add", "c2", "-h", "name.example.com")
	h.prints("", "dns-add", "192.0.2.1", "-h", "extern.weave.local")
	for name, addr := range map[string]string{"name1": "10.2.1.2", "name2": "10.2.1.2", "extern": "192.0.2.1"} {
		h.prints(addr+"\n", "dns-lookup", name)
	}
	h.prints("", "dns-remove", "c2", "-h", "name1.weave.local")
	h.prints("", "dns-lookup", "name1")
	h.prints("10.2.1.2\n", "dns-lookup", "name2")
	h.prints("", "dns-remove", "c2")
	h.prints("", "dns-lookup", "name2")
	h.prints("", "dns-remove", "192.0.2.1", "-h", "extern.weave.local")
	h.prints("", "dns-lookup", "extern")
	h.prints("10.2.1.3 10.2.2.3\n", "expose", "10.2.1.3/24", "10.2.2.3/24", "-h", "host.weave.local")
	require.Len(t, strings.Fields(h.output("dns-lookup", "host")), 2)
	h.refuses(1, "Usage:\n", "dns-add", "10.2.1.1")
	h.refuses(1, "none container is not present. Have you launched it?\n", "dns-add", "none")
	h.end("c1")
	h.refuses(2, "c1 container is not running.\n", "dns-add", "c1")
	waitFor(t, func() bool { return h.output("dns-lookup", "seethree") == "" })
	h.run("c3", "next.weave.local")
	h.output("attach", "10.2.1.1/24", "c3")
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return h.DialContext(ctx, "udp", "127.0.0.1:53")
	}}
	names, err := resolver.LookupAddr(t.Context(), "10.2.1.1")
	require.NoError(t, err)
	require.Equal(t, []string{"next.weave.local."}, names, "the name of the container that has the address now")
	peer := h.output("report", "-f", "{{.Router.Name}}")
	require.Equal(t, "host         10.2.1.3        weave:expose "+peer+"\n", strings.SplitAfter(h.output("status", "dns"), "\n")[0])
}
