package kube

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Node is a node of a cluster. It has private mounts of the directories in which Kubernetes keeps
// its files.
type Node struct {
	*docker.Host
	Name    string
	cluster *Cluster
	number  int
	running []*lab.Cmd
}

// arrange is a script that sets up a node's mounts, addresses and routes. Its arguments are the
// directory that backs the mounts, the node's IPv6 address, and its IPv4 gateway.
const arrange = `set -e
cd "$1"
mkdir -p lib log opt etc work
mount --bind lib /var/lib
mount --bind log /var/log
mount --bind opt /opt
mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=work /etc
mkdir -p /etc/cni/net.d /opt/cni/bin /var/lib/kubelet /var/lib/containerd /var/lib/cni /var/log/pods /run/netns
mount --make-rshared /
echo 1 > /proc/sys/net/ipv4/ip_forward
ip route add default via "$3"
echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
ip address add "$2/64" dev eth0 nodad
ip route add default via fd00:97::254
`

// addNode adds a node to c.Nodes, but does not start it.
func (c *Cluster) addNode(ctx context.Context, number int, network *lab.Switch, addr, gateway netip.Addr) (*Node, error) {
	name := fmt.Sprint("node", number)
	host, err := c.lab.Host(name)
	if err != nil {
		return nil, err
	}
	if _, err := network.Join(host, netip.PrefixFrom(addr, 24)); err != nil {
		return nil, err
	}
	dir := c.path(name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	h, err := docker.NewHost(host, docker.Old, dir)
	if err != nil {
		return nil, err
	}
	n := &Node{Host: h, Name: name, cluster: c, number: number}
	out, err := n.Command(ctx, "sh", "-c", arrange, "sh", dir, address6(number), gateway.String()).CombinedOutput()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w: %s", name, err, out), n.close())
	}
	c.Nodes = append(c.Nodes, n)
	return n, nil
}

// InstallPlugin installs one of the standard CNI plugins. Nodes start without any.
func (n *Node) InstallPlugin(ctx context.Context, name string) error {
	plugin, err := toolbox.CNIPlugins().Path("root/usr/lib/cni", name)
	if err != nil {
		return err
	}

	const script = `cp "$1" /opt/cni/new && mv /opt/cni/new "/opt/cni/bin/$2"`
	if out, err := n.Command(ctx, "sh", "-c", script, "sh", plugin, name).CombinedOutput(); err != nil {
		return fmt.Errorf("install %s on %s: %w: %s", name, n.Name, err, out)
	}
	return nil
}

// run starts a component in the background, and writes its output to NAME.log in n.Dir.
func (n *Node) run(name string, args ...string) error {
	cmd := n.Command(context.Background(), n.cluster.program(name), args...)
	log, err := os.Create(filepath.Join(n.Dir, name+".log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	n.running = append(n.running, cmd)
	return nil
}

const containerd = `version = 2
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  sandbox_image = "docker.io/library/pause:1"
`

const kubelet = `apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
evictionHard: {nodefs.available: "1%", imagefs.available: "1%"}
imageGCHighThresholdPercent: 100 # never delete images: they are imported, and cannot be pulled again
resolvConf: ""
registerWithTaints: []
`

// start starts the components that every node has, with further flags for the kubelet.
func (n *Node) start(ctx context.Context, kubeletFlags ...string) error {
	files := map[string]string{"containerd.toml": containerd, "kubelet.yaml": kubelet}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(n.Dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	if err := n.run("containerd", "--config", filepath.Join(n.Dir, "containerd.toml")); err != nil {
		return err
	}
	for n.Command(ctx, "ctr", "version").Run() != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("containerd of %s does not answer: %w", n.Name, ctx.Err())
		}
		time.Sleep(startPoll)
	}
	busybox, err := n.Busybox(ctx)
	if err != nil {
		return err
	}
	for image, entrypoint := range map[string][]string{"pause": {"/bin/sleep", "2147483647"}, "busybox": nil} {
		if err := n.Import(ctx, image, entrypoint, busybox); err != nil {
			return err
		}
	}

	common := []string{"--kubeconfig", n.cluster.path("kubeconfig"), "--hostname-override", n.Name}
	pods := n.byFamily("10.32.0.0/12", "fd00:32::/64")
	return errors.Join(
		n.run("kubelet", slices.Concat(common, []string{"--config", filepath.Join(n.Dir, "kubelet.yaml")}, kubeletFlags)...),
		n.run("kube-proxy", append(common, "--proxy-mode", "iptables", "--cluster-cidr", pods, "--conntrack-max-per-core", "0")...))
}

// byFamily joins the values for both IP families, with the node's primary family first. That is IPv6 on the
// nodes with even numbers, except in a cluster of [NewPublic], whose Node objects have only IPv4 addresses.
func (n *Node) byFamily(v4, v6 string) string {
	if n.number%2 == 0 && n.cluster.internet == nil {
		return v6 + "," + v4
	}
	return v4 + "," + v6
}

func (n *Node) close() error {
	err := n.Host.Close() // kills all processes
	for _, cmd := range n.running {
		_ = cmd.Wait() // the error only reports how the process was killed
	}
	return err
}
