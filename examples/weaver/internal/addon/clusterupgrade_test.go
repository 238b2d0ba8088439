//go:build kubernetes

package addon_test

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/internal/lab/kube"
	"github.com/overweave/overweave/mesh/peer"
)

// echoObjects are a Service for the echo server in the pod server, and a policy that admits only clients.
const echoObjects = `apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {selector: {app: server}, clusterIP: 10.96.0.85, ports: [{port: 5000}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server}
spec: {podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}
`

// TestClusterUpgrade installs the latest release, so that the nodes' files and the ConfigMap come from that
// release. It then upgrades the add-on, rolls it back and upgrades it again, while connections are open.
// Each version runs with a password and its own default of --min-security.
func TestClusterUpgrade(t *testing.T) {
	released := daemontest.LastRelease(t)
	c := newCluster(t, kube.New)
	c.importImage("released", released, c.Nodes...)
	rollOut := func(weaver, image string) {
		c.kubectl(c.manifest(weaver, image), "apply", "-f", "-")
		c.ready()
	}

	c.createSecret()
	rollOut(released, "released")
	c.eventually("node1", c.register)
	c.eventually("node2", c.register)

	pods := fmt.Sprintf(web, "client", "app: client", "node1", "") +
		fmt.Sprintf(web, "stranger", "app: stranger", "node1", "") +
		fmt.Sprintf(web, "server", "app: server", "node2", "")
	c.kubectl(pods+echoObjects, "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pods", "--all")
	server := c.addressOf("server")
	c.answers("client", server, "server")
	c.serveEcho("server")
	conns := c.openConnections("client", server+":5000", "10.96.0.85:5000")

	for _, step := range []struct{ name, weaver, image string }{
		{"upgraded", c.weaver, "weaver"},
		{"rolled-back", released, "released"},
		{"upgraded-again", c.weaver, "weaver"},
	} {
		t.Log(step.name)
		before := c.identities()
		began := time.Now()
		rollOut(step.weaver, step.image)

		require.Equal(t, before, c.identities(), step.name)
		for _, n := range c.Nodes {
			r := c.report(n)
			require.True(t, r.Started.After(began), "%s: the daemon on %s is new", step.name, n.Name)
			require.NotContains(t, strings.Join(r.Cluster.Warnings, "\n"), "has been edited", "each version accepts the other's CNI configuration")
			require.Contains(t, c.register(), r.Router.Name.String())
		}
		requireEchoes(t, conns, step.name)
		c.answers("client", server, "server")
		c.denied("stranger", netip.MustParseAddr(server))

		// These pods stay, so that the next version has to keep the addresses that this version has allocated.
		for _, n := range c.Nodes {
			pod := step.name + "-" + n.Name
			c.startPod(pod, n.Name)
			c.answers("server", c.addressOf(pod), pod)
			c.answers(pod, c.addressOf("client"), "client")
		}
	}

	owners := map[string]bool{}
	for addr := range strings.FieldsSeq(c.kubectl("", "get", "pods", "-o", "jsonpath={.items[*].status.podIP}")) {
		require.False(t, owners[addr], "two pods have %s", addr)
		owners[addr] = true
	}
}

// register returns the ConfigMap in which the nodes register their peer names.
func (c *cluster) register() string {
	return c.kubectl("", "get", "configmap", "-n", "kube-system", "weave-net", "--ignore-not-found", "-o", "json")
}

// An identity is the part of a node's state that a new version of the add-on must not change.
type identity struct {
	Peer      peer.Name
	Host      []netip.Prefix
	Pods      map[string][]netip.Prefix // by attachment, whose ID names the pod's sandbox
	Allocated int
	Seeds     []peer.Name       // of the ring
	Ranges    map[string]string // the owners, by first address
}

// identities returns the identity of each node.
func (c *cluster) identities() map[string]identity {
	all := map[string]identity{}
	for _, n := range c.Nodes {
		r := c.report(n)
		id := identity{
			Peer:      r.Router.Name,
			Host:      r.Bridge.Addresses,
			Pods:      map[string][]netip.Prefix{},
			Allocated: r.IPAM.ActiveIPs,
			Seeds:     r.IPAM.Seeds,
			Ranges:    map[string]string{},
		}
		for _, att := range r.Attachments {
			id.Pods[att.ID] = att.Addresses
		}
		for _, e := range r.IPAM.Entries {
			id.Ranges[fmt.Sprint(e.Token)] = fmt.Sprint(e.Peer)
		}

		require.NotEmpty(c.t, id.Pods, n.Name)
		require.NotEmpty(c.t, id.Ranges, n.Name)
		all[n.Name] = id
	}
	return all
}

// serveEcho runs an echo server at TCP port 5000 of a pod.
func (c *cluster) serveEcho(pod string) {
	var l net.Listener
	c.inPod(pod, func() (err error) {
		l, err = net.Listen("tcp4", ":5000")
		return err
	})
	c.t.Cleanup(func() { _ = l.Close() })

	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, conn) // the client notices an error
			}()
		}
	}()
}

// openConnections opens 100 connections from a pod to each address.
func (c *cluster) openConnections(pod string, addresses ...string) (conns []net.Conn) {
	c.t.Cleanup(func() {
		for _, conn := range conns {
			_ = conn.Close()
		}
	})

	for _, address := range addresses {
		dial := func() error {
			conn, err := net.DialTimeout("tcp4", address, 10*time.Second)
			if err == nil {
				conns = append(conns, conn)
			}
			return err
		}

		c.inPod(pod, func() error {
			c.until("the first connection to "+address, dial) // kube-proxy may not have the Service yet
			for range 99 {
				if err := dial(); err != nil {
					return err
				}
			}
			return nil
		})
	}
	requireEchoes(c.t, conns, "opened")
	return conns
}

// requireEchoes checks that every connection returns a text.
func requireEchoes(t *testing.T, conns []net.Conn, text string) {
	t.Helper()
	for _, conn := range conns {
		require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		_, err := io.WriteString(conn, text)
		require.NoError(t, err, text)

		echo := make([]byte, len(text))
		_, err = io.ReadFull(conn, echo)
		require.NoError(t, err, text)
		require.Equal(t, text, string(echo))
	}
}
