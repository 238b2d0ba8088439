//go:build kubernetes

package addon_test

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

const dualService = `apiVersion: v1
kind: Service
metadata: {name: dual}
spec:
  selector: {app: dual}
  ipFamilyPolicy: RequireDualStack
  ipFamilies: [IPv6, IPv4]
  clusterIP: "fd00:96::82"
  clusterIPs: ["fd00:96::82", 10.96.0.82]
  type: NodePort
  ports: [{port: 80, nodePort: 30082}]
`

// dualPolicy isolates the servers in both directions. Its argument lists the permitted sources.
const dualPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dual}
spec: {podSelector: {matchLabels: {app: dual}}, policyTypes: [Ingress, Egress], ingress: [{from: [%s]}]}
`

// podIPs returns the IPv4 and the IPv6 address of a pod, and whether Kubernetes lists IPv6 first.
func (c *cluster) podIPs(pod string) (v4, v6 netip.Addr, v6First bool) {
	list := strings.Fields(c.kubectl("", "get", "pod", pod, "-o", "jsonpath={.status.podIPs[*].ip}"))
	require.Len(c.t, list, 2, pod)
	v4, v6 = netip.MustParseAddr(list[0]), netip.MustParseAddr(list[1])
	if v6First = v4.Is6(); v6First {
		v4, v6 = v6, v4
	}
	require.True(c.t, v4.Is4() && netip.MustParsePrefix("fd00:32::/64").Contains(v6), list)
	return v4, v6, v6First
}

func atPort80(a netip.Addr) string { return netip.AddrPortFrom(a, 80).String() }

// denied waits until a pod cannot connect to any of the addresses.
func (c *cluster) denied(from string, addrs ...netip.Addr) {
	for _, a := range addrs {
		c.until("the policy denies "+a.String(), func() (allowed error) {
			c.inPod(from, func() error {
				if conn, err := net.DialTimeout("tcp", atPort80(a), time.Second); err == nil {
					allowed = fmt.Errorf("%s is still allowed", from)
					return conn.Close()
				}
				return nil
			})
			return allowed
		})
	}
}

// testDualStack enables IPv6 in the running cluster, and tests pods, Services and policies with both
// families.
func (c *cluster) testDualStack() {
	c.kubectl(c.manifest(c.weaver, "weaver", "--env", "IPALLOC_RANGE=10.32.0.0/12,fd00:32::/64"), "apply", "-f", "-")
	c.ready()
	// The policy comes first, so that every neighbour is discovered while the servers are isolated.
	objects := fmt.Sprintf(dualPolicy, "{podSelector: {}}") + "---\n" + fmt.Sprintf(web, "d1", "app: dual", "node1", "") +
		fmt.Sprintf(web, "d2", "app: dual", "node2", "") + fmt.Sprintf(web, "dc", "app: client", "node1", "") + dualService
	c.kubectl(objects, "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pod/d1", "pod/d2", "pod/dc")
	client4, client6, _ := c.podIPs("dc")
	near4, near6, v6First := c.podIPs("d1")
	require.False(c.t, v6First)
	far4, far6, v6First := c.podIPs("d2")
	require.True(c.t, v6First, "the kubelet lists the primary family of its node first")

	for addr, pod := range map[netip.Addr]string{near4: "d1", near6: "d1", far4: "d2", far6: "d2"} {
		c.answers("dc", atPort80(addr), pod)
	}
	for _, pod := range []string{"d1", "d2"} {
		c.answers("dc", "[fd00:96::82]", pod)
		c.answers("dc", "10.96.0.82", pod)
	}
	c.answers("c1", atPort80(far4), "d2") // a pod that started without IPv6
	c.denied("d2", client4, client6)

	block := func(a netip.Addr) string {
		return fmt.Sprintf(dualPolicy, fmt.Sprintf(`{ipBlock: {cidr: "%s"}}`, netip.PrefixFrom(a, a.BitLen())))
	}
	c.kubectl(block(client6), "apply", "-f", "-")
	c.denied("dc", near4, far4)
	c.answers("dc", atPort80(far6), "d2")
	c.kubectl(block(client4), "apply", "-f", "-")
	c.denied("dc", near6, far6)
	c.answers("dc", atPort80(far4), "d2")

	c.kubectl("", "delete", "networkpolicy", "dual")
	c.answers("d1", "[fd00:96::82]", "d1") // its own Service
	for _, n := range c.Nodes {
		client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DialContext: n.DialContext, DisableKeepAlives: true}}
		for _, address := range []string{atPort80(near6), atPort80(far6), "[fd00:96::82]", "[fd00:97::1]:30082", "[fd00:97::2]:30082"} {
			c.until(n.Name+" to "+address, func() error {
				response, err := client.Get("http://" + address)
				if err == nil {
					err = response.Body.Close()
				}
				return err
			})
		}
	}
	c.kubectl("", "delete", "pod/d1", "pod/d2", "pod/dc", "service/dual")
}
