//go:build kubernetes

package addon_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
)

// A pod is a network namespace on a [machine], with a Pod object in the namespace "default".
type pod struct {
	*lab.Namespace
	name    string
	uid     string
	addr    netip.Addr // the first address of eth0, once the pod has started
	machine *machine
}

// pod starts a pod with the label app=NAME.
func (m *machine) pod(name string) *pod {
	m.rig.t.Helper()
	p := m.schedule(name)

	addrs, err := p.add("eth0", `"name": "weave"`)
	require.NoError(m.rig.t, err)
	p.started(addrs...)
	return p
}

// schedule creates a pod with the label app=NAME, but without a network.
func (m *machine) schedule(name string) *pod {
	t := m.rig.t
	t.Helper()
	const object = `{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, labels: {app: %[1]s}},
  spec: {nodeName: %s, terminationGracePeriodSeconds: 0, containers: [{name: main, image: none}]}}`
	uid := m.cluster.kubectl("---\n"+fmt.Sprintf(object, name, m.name), "create", "--validate=false", "-f", "-", "-o", "jsonpath={.metadata.uid}")

	// The link disappears with /run, as the namespace of a real pod does in a reboot.
	ns, err := m.Container(m.rig.uniqueName(name))
	require.NoError(t, err)
	require.NoError(t, os.Symlink(ns.Path(), m.path("run/netns/"+uid)))

	return &pod{Namespace: ns, name: name, uid: uid, machine: m}
}

// cni calls the installed plugin as a runtime does. keys are JSON members of its configuration, and
// args are further CNI_ARGS as NAME=VALUE.
func (p *pod) cni(command, device, keys string, args ...string) ([]byte, error) {
	m := p.machine
	ctx, cancel := context.WithTimeout(m.rig.t.Context(), rigPatience)
	defer cancel()

	args = append([]string{"IgnoreUnknown=1", "K8S_POD_NAMESPACE=default", "K8S_POD_NAME=" + p.name, "K8S_POD_UID=" + p.uid}, args...)
	cmd := m.command(ctx, m.path("host/opt/cni/bin/weave-net"))
	cmd.Stdin = strings.NewReader(`{"cniVersion": "1.0.0", "type": "weave-net", ` + keys + "}")
	cmd.Env = append(cmd.Env,
		"CNI_COMMAND="+command,
		"CNI_CONTAINERID="+p.uid,
		"CNI_NETNS=/run/netns/"+p.uid,
		"CNI_IFNAME="+device,
		"CNI_PATH="+m.path("host/opt/cni/bin"),
		"CNI_ARGS="+strings.Join(args, ";"))

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("CNI %s for %s: %w: %s", command, p.name, err, out)
	}
	return out, nil
}

// add attaches a device with [pod.cni], and returns its addresses.
func (p *pod) add(device, keys string, args ...string) ([]netip.Addr, error) {
	out, err := p.cni("ADD", device, keys, args...)
	if err != nil {
		return nil, err
	}

	var result current.Result
	if err := json.Unmarshal(out, &result); err != nil {
		return nil, err
	}

	var addrs []netip.Addr
	for _, ip := range result.IPs {
		addrs = append(addrs, netip.MustParseAddr(ip.Address.IP.String()))
	}
	return addrs, nil
}

// started reports the pod as running with its addresses, as the kubelet does.
func (p *pod) started(addrs ...netip.Addr) {
	p.addr = addrs[0]

	var list []string
	for _, a := range addrs {
		list = append(list, fmt.Sprintf(`{"ip": "%s"}`, a))
	}
	status := fmt.Sprintf(`{"status": {"phase": "Running", "podIP": "%s", "podIPs": [%s]}}`, p.addr, strings.Join(list, ","))
	p.machine.cluster.kubectl("", "patch", "pod", p.name, "--subresource=status", "--type=merge", "-p", status)
}

// ping sends one echo request, and waits a second for the reply.
func (p *pod) ping(to netip.Addr) error {
	out, err := p.Command(p.machine.rig.t.Context(), p.machine.rig.ping, "-c1", "-W1", to.String()).CombinedOutput()
	if err != nil {
		return fmt.Errorf("ping from %s: %w: %s", p.name, err, out)
	}
	return nil
}

// reaches waits until the pod gets a reply from an address.
func (p *pod) reaches(to netip.Addr) {
	p.machine.rig.t.Helper()
	p.machine.rig.until(fmt.Sprint(p.name, " reaches ", to), func() error { return p.ping(to) })
}

// blocked waits until three echo requests in a row get no reply. To tell a policy from a broken
// network, follow it with reaches from another pod.
func (p *pod) blocked(to netip.Addr) {
	p.machine.rig.t.Helper()
	p.machine.rig.until(fmt.Sprint(p.name, " is cut off from ", to), func() error {
		for range 3 {
			if p.ping(to) == nil {
				return fmt.Errorf("%s replies", to)
			}
			time.Sleep(100 * time.Millisecond)
		}
		return nil
	})
}
