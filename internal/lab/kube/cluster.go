package kube

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Cluster is a running cluster. Its nodes are called node1, node2 and so on, and have the addresses 10.97.0.1, 10.97.0.2 and so on.
// Services have addresses in 10.96.0.0/16, pods in 10.32.0.0/12.
//
// The cluster is dual-stack, with fd00:97::1 and so on for nodes, fd00:96::/112 for Services and
// fd00:32::/64 for pods. IPv6 is the primary family of the nodes with even numbers.
type Cluster struct {
	Nodes []*Node

	lab      *lab.Lab
	dir      string
	internet *lab.Switch // nil unless the nodes have ExternalIPs
}

const startPoll = 200 * time.Millisecond

// New starts a cluster with the given number of nodes. It stores its files in dir, which must not
// be on a tmpfs. [Fetch] must have succeeded first.
func New(ctx context.Context, l *lab.Lab, dir string, nodes int) (*Cluster, error) {
	c := &Cluster{lab: l, dir: dir}
	if err := c.start(ctx, nodes); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, nodes int) error {
	if err := writeCredentials(c.dir, Address(1)); err != nil {
		return err
	}
	underlay, err := c.lab.Switch("underlay")
	if err != nil {
		return err
	}

	const gateway = 254 // it does not exist, but programs expect a default route
	for number := 1; number <= nodes; number++ {
		if _, err := c.addNode(ctx, number, underlay, Address(number), Address(gateway)); err != nil {
			return err
		}
	}
	if err := c.startControlPlane(ctx); err != nil {
		return err
	}

	for _, n := range c.Nodes {
		flags := []string{"--node-ip", n.byFamily(Address(n.number).String(), address6(n.number))}
		if c.internet != nil {
			if _, err := c.internet.Join(n.Host.Host, netip.PrefixFrom(ExternalAddress(n.number), 24)); err != nil {
				return err
			}
			flags = append(flags, "--cloud-provider", "external") // see publishAddresses
		}
		if err := n.start(ctx, flags...); err != nil {
			return err
		}
	}
	return nil
}

// Close stops all processes of the cluster.
func (c *Cluster) Close() error {
	var errs []error
	for _, n := range c.Nodes {
		errs = append(errs, n.close())
	}
	return errors.Join(errs...)
}

func (c *Cluster) path(name string) string { return filepath.Join(c.dir, name) }

// program returns the name by which a node runs a component of Kubernetes.
func (c *Cluster) program(name string) string { return programOf(toolbox.Kubernetes(), name) }

// startControlPlane starts the components of the first node, and waits until the API server answers.
func (c *Cluster) startControlPlane(ctx context.Context) error {
	first := c.Nodes[0]
	for _, command := range [][]string{etcdCommand(c.dir), apiServerCommand(c.dir, Address(1))} {
		if err := first.run(command[0], command[1:]...); err != nil {
			return err
		}
	}
	if err := awaitAPIServer(ctx, c.Kubectl); err != nil {
		return err
	}
	return errors.Join(
		first.run("kube-controller-manager", "--kubeconfig", c.path("kubeconfig"), "--service-account-private-key-file", c.path("accounts.pem"),
			"--root-ca-file", c.path("certificates/apiserver.crt"), "--allocate-node-cidrs=false", "--leader-elect=false"),
		first.run("kube-scheduler", "--kubeconfig", c.path("kubeconfig"), "--leader-elect=false"))
}

// Kubectl runs kubectl on the first node with the given standard input, and returns its combined
// output.
func (c *Cluster) Kubectl(ctx context.Context, input string, args ...string) (string, error) {
	return kubectl(ctx, c.Nodes[0].Command, c.dir, input, args)
}

// Helm runs helm on the first node, and returns its output.
func (c *Cluster) Helm(ctx context.Context, args ...string) (string, error) {
	return helm(ctx, c.Nodes[0].Command, c.dir, args)
}

func helm(ctx context.Context, command func(context.Context, string, ...string) *lab.Cmd, dir string, args []string) (string, error) {
	program := programOf(toolbox.Helm(), "helm")
	out, err := command(ctx, program, append([]string{"--kubeconfig", filepath.Join(dir, "kubeconfig")}, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("helm %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// Address returns the address of a node, given its number.
func Address(number int) netip.Addr { return netip.AddrFrom4([4]byte{10, 97, 0, byte(number)}) }

func address6(number int) string { return fmt.Sprint("fd00:97::", number) }
