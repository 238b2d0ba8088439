//go:build kubernetes

package addon_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// rigPatience limits every wait of a rig.
const rigPatience = 3 * time.Minute

// A rig runs the add-on against real API servers, but without kubelets or a container runtime. The
// test takes their place, so it can switch machines off, wipe them, and give Nodes any content.
// The names of its tests start with TestNodes.
//
// The embedded site is the LAN 192.0.2.0/24. Its router is 192.0.2.254, and the API servers count
// down from 192.0.2.253.
type rig struct {
	*site
	t        *testing.T
	lab      *lab.Lab
	dir      string
	weaver   string // the binary of the working tree
	ping     string // the path of that program
	clusters int
	names    int // for uniqueName
}

func newRig(t *testing.T) *rig {
	labtest.Require(t)
	if !toolbox.Kubernetes().Installed() {
		labtest.RequirePath(t, toolbox.Kubernetes())
	}

	// The lab is created last so that its processes have ended when the directory is removed.
	r := &rig{t: t, dir: labtest.TempDir(t)}
	if lab.InGuest() {
		r.weaver = *guestWeaver // see newKernelRig
	} else {
		r.weaver = buildWeaver(t, r.dir)
	}
	r.ping = labtest.RequireTool(t, "ping", "iputils-ping")
	r.lab = labtest.New(t)
	r.site = r.newSite(r.host("router"), netip.MustParsePrefix("192.0.2.0/24"))
	return r
}

// buildWeaver builds the working tree's weaver command in dir, and returns its path.
func buildWeaver(t *testing.T, dir string) string {
	weaver := filepath.Join(dir, "weaver")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", weaver, "github.com/overweave/overweave/examples/weaver")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")

	out, err := build.CombinedOutput()
	require.NoError(t, err, string(out))
	return weaver
}

// released returns the binary of the last release.
func (r *rig) released() string {
	return daemontest.LastRelease(r.t)
}

// uniqueName numbers a name, because a lab keeps the namespaces of earlier boots and pods.
func (r *rig) uniqueName(name string) string {
	r.names++
	return fmt.Sprintf("%s-%d", name, r.names)
}

func (r *rig) host(name string) *lab.Host {
	h, err := r.lab.Host(r.uniqueName(name))
	require.NoError(r.t, err)
	return h
}

// until repeats a step until it succeeds.
func (r *rig) until(what string, step func() error) {
	r.t.Helper()
	var err error
	for end := time.Now().Add(rigPatience); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		if err = step(); err == nil {
			return
		}
	}
	require.NoError(r.t, err, what)
}

// sh runs a shell script in a network namespace, with this machine's files and the toolbox's nft.
func (r *rig) sh(in *lab.Namespace, script string) string {
	r.t.Helper()
	cmd := in.Command(r.t.Context(), "sh", "-ec", script)
	cmd.Env = []string{r.searchPath()}

	out, err := cmd.CombinedOutput()
	require.NoError(r.t, err, "%s: %s", script, out)
	return string(out)
}

// searchPath returns the variable PATH for scripts.
func (r *rig) searchPath() string {
	nft := labtest.RequireTool(r.t, "nft", "nftables")
	return "PATH=" + filepath.Dir(nft) + ":" + os.Getenv("PATH")
}

// A site is an Ethernet segment with a /24, whose router has the address 254.
type site struct {
	rig     *rig
	router  *lab.Host
	segment *lab.Switch
	prefix  netip.Prefix
}

func (r *rig) newSite(router *lab.Host, prefix netip.Prefix) *site {
	segment, err := r.lab.Switch(r.uniqueName("segment"))
	require.NoError(r.t, err)

	s := &site{rig: r, router: router, segment: segment, prefix: prefix}
	_, err = segment.Join(router, netip.PrefixFrom(s.address(254), 24))
	require.NoError(r.t, err)
	return s
}

// natSite adds a private /24 behind a masquerading router, which is number k on the LAN. Several
// sites may have the same prefix.
func (r *rig) natSite(k int, prefix string) *site {
	router := r.host("nat")
	r.connect(router, k)
	r.sh(router.Namespace, `nft 'add table ip site
		add chain ip site out { type nat hook postrouting priority 100; }
		add rule ip site out oifname eth0 masquerade'`)
	return r.newSite(router, netip.MustParsePrefix(prefix))
}

// publish forwards all ports of the public address of a NAT site to one of its machines.
func (s *site) publish(m *machine) {
	s.rig.sh(s.router.Namespace, fmt.Sprintf(`nft 'add chain ip site in { type nat hook prerouting priority -100; }
		add rule ip site in iifname eth0 dnat to %s'`, m.addr))
}

// address returns the site's address with the last byte k.
func (s *site) address(k int) netip.Addr {
	a := s.prefix.Addr().As4()
	a[3] = byte(k)
	return netip.AddrFrom4(a)
}

// connect gives a new host the device eth0 with the address k, and lets it forward.
func (s *site) connect(h *lab.Host, k int) *lab.Link {
	link, err := s.segment.Join(h, netip.PrefixFrom(s.address(k), 24))
	require.NoError(s.rig.t, err)

	// The MAC address survives a reboot, so the neighbours' ARP entries stay valid.
	s.rig.sh(h.Namespace, fmt.Sprintf(`ip link set eth0 address 02:00:00:00:00:%02x
		ip route add default via %s
		echo 1 > /proc/sys/net/ipv4/ip_forward`, k, s.address(254)))
	return link
}

// A controlPlane is the API server of one cluster, with the objects of the add-on's manifest.
type controlPlane struct {
	*kube.ControlPlane
	rig   *rig
	token string // of the add-on's service account
}

// cluster starts another cluster on the LAN. It has no Nodes.
func (r *rig) cluster() *controlPlane {
	r.clusters++
	k := 254 - r.clusters
	host := r.host("control")
	r.connect(host, k)

	dir := filepath.Join(r.dir, host.Name())
	require.NoError(r.t, os.Mkdir(dir, 0o755))
	ctx, cancel := context.WithTimeout(r.t.Context(), rigPatience)
	defer cancel()
	plane, err := kube.NewControlPlane(ctx, host, r.address(k), dir)
	if err != nil {
		r.logTail(filepath.Join(dir, "kube-apiserver.log"))
	}
	require.NoError(r.t, err)

	c := &controlPlane{ControlPlane: plane, rig: r}
	var manifest strings.Builder
	require.NoError(r.t, addon.Manifest{Image: "weaver"}.Write(&manifest))
	c.apply(manifest.String())
	c.token = strings.TrimSpace(c.kubectl("", "create", "token", "weave-net", "-n", "kube-system", "--duration=24h"))
	return c
}

// logTail logs the end of a file.
func (r *rig) logTail(path string) {
	text, _ := os.ReadFile(path) // a program that never ran has no log
	r.t.Logf("%s:\n%s", filepath.Base(path), text[max(0, len(text)-12000):])
}

// start starts the API server after Stop.
func (c *controlPlane) start() {
	ctx, cancel := context.WithTimeout(c.rig.t.Context(), rigPatience)
	defer cancel()
	require.NoError(c.rig.t, c.Start(ctx))
}

func (c *controlPlane) kubectl(input string, args ...string) string {
	c.rig.t.Helper()
	out, err := c.Kubectl(c.rig.t.Context(), input, args...)
	require.NoError(c.rig.t, err)
	return out
}

// apply creates or updates objects. Validation would download the API's schema, which is slow.
func (c *controlPlane) apply(objects string) {
	c.rig.t.Helper()
	c.kubectl(objects, "apply", "--validate=false", "--server-side", "-f", "-")
}

// join creates a machine's Node with its InternalIP, after the edits. From its next start, the
// machine's add-on uses this cluster.
func (c *controlPlane) join(m *machine, edits ...func(*core.Node)) *machine {
	c.rig.t.Helper()
	var node core.Node
	node.APIVersion = "v1"
	node.Kind = "Node"
	node.Name = m.name
	node.Labels = map[string]string{core.LabelHostname: m.name}
	node.Status.Addresses = []core.NodeAddress{{Type: core.NodeInternalIP, Address: m.addr.String()}}
	for _, edit := range edits {
		edit(&node)
	}

	text, err := json.Marshal(node)
	require.NoError(c.rig.t, err)
	c.kubectl(string(text), "create", "--validate=false", "-f", "-")

	m.cluster = c
	return m
}

// node boots a machine with the address k on the LAN, and creates its Node.
func (c *controlPlane) node(name string, k int, edits ...func(*core.Node)) *machine {
	c.rig.t.Helper()
	return c.join(c.rig.machine(name, k), edits...)
}
