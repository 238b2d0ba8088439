package kube

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
)

// NewPublic is like [New], but the nodes also have an ExternalIP in a second network, which stands for the
// internet. [Cluster.AddNodeBehindNAT] adds a node that reaches them only there.
func NewPublic(ctx context.Context, l *lab.Lab, dir string, nodes int) (*Cluster, error) {
	internet, err := l.Switch("internet")
	if err != nil {
		return nil, err
	}

	c := &Cluster{lab: l, dir: dir, internet: internet}
	if err := c.start(ctx, nodes); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	for _, n := range c.Nodes {
		if err := n.publishAddresses(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// ExternalAddress returns the ExternalIP of a node of [NewPublic], given its number.
func ExternalAddress(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 51, 100, byte(number)})
}

// publishAddresses does the work of a cloud controller, because a kubelet cannot report an ExternalIP.
func (n *Node) publishAddresses(ctx context.Context) error {
	const addresses = `{"status": {"addresses": [{"type": "InternalIP", "address": "%s"}, {"type": "ExternalIP", "address": "%s"}]}}`
	patch := fmt.Sprintf(addresses, Address(n.number), ExternalAddress(n.number))

	for _, args := range [][]string{
		{"wait", "--for=create", "--timeout=5m", "node/" + n.Name},
		{"patch", "node", n.Name, "--subresource=status", "--type=merge", "-p", patch},
		{"taint", "node", n.Name, "node.cloudprovider.kubernetes.io/uninitialized-"},
	} {
		if _, err := n.cluster.Kubectl(ctx, "", args...); err != nil {
			return err
		}
	}
	return nil
}

// masquerade is a script that sets up a router with the internet at eth0. It forwards no ports. Of the
// cluster's own network, only the API server is reachable through it, as through a load balancer.
const masquerade = `set -e
echo 1 > /proc/sys/net/ipv4/ip_forward
ip route add 10.97.0.0/24 via 198.51.100.1
iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE
iptables -P INPUT DROP
iptables -P FORWARD DROP
iptables -A FORWARD -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
iptables -A FORWARD -o eth0 -d 198.51.100.0/24 -j ACCEPT
iptables -A FORWARD -o eth0 -d 10.97.0.1 -p tcp --dport 6443 -j ACCEPT
`

// AddNodeBehindNAT adds a node to a cluster of [NewPublic], behind a router of its own. The node registers
// with the given labels, such as "a=1,b=2", and with a private IPv4 address that no other node can reach.
// The router's public address is the [ExternalAddress] for the node's number, and is not in the Node object.
//
// The API server cannot reach the kubelet either, so "kubectl exec" and "kubectl logs" fail for its pods.
func (c *Cluster) AddNodeBehindNAT(ctx context.Context, labels string) (*Node, error) {
	number := len(c.Nodes) + 1
	private := func(host byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 168, byte(number), host}) }

	lan, err := c.lab.Switch(fmt.Sprint("lan", number))
	if err != nil {
		return nil, err
	}
	if err := c.addRouter(ctx, number, lan, private(1)); err != nil {
		return nil, err
	}

	n, err := c.addNode(ctx, number, lan, private(2), private(1))
	if err != nil {
		return nil, err
	}
	return n, n.start(ctx, "--node-ip", private(2).String(), "--node-labels", labels)
}

// addRouter connects the LAN of a node to the internet.
func (c *Cluster) addRouter(ctx context.Context, number int, lan *lab.Switch, inside netip.Addr) error {
	name := fmt.Sprint("router", number)
	host, err := c.lab.Host(name)
	if err != nil {
		return err
	}
	if _, err := c.internet.Join(host, netip.PrefixFrom(ExternalAddress(number), 24)); err != nil {
		return err
	}
	if _, err := lan.Join(host, netip.PrefixFrom(inside, 24)); err != nil {
		return err
	}

	// A host for Docker has the toolbox's iptables in its PATH. The rules outlast its processes.
	if err := os.Mkdir(c.path(name), 0o755); err != nil {
		return err
	}
	router, err := docker.NewHost(host, docker.Old, c.path(name))
	if err != nil {
		return err
	}
	defer router.Close()

	if out, err := router.Command(ctx, "sh", "-c", masquerade).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}
