package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/fastdp/node"
)

// policiesFile is the name of the file with the objects of the cluster.
const policiesFile = "policies.json"

// logGroup is the NFLOG group of Weave Net, for which users have tools.
const logGroup = 86

// optOut is the last remedy on a host that cannot enforce policies.
const optOut = "turn policies off with EXPECT_NPC=0 in the add-on, or with --no-network-policies"

func policyTable(bridge string) lists.Config {
	return lists.Config{Table: "overweave-policy-" + bridge, LogGroup: logGroup}
}

// RemovePolicies removes the rules of a run with network policies.
func RemovePolicies(bridge string) error { return lists.Remove(policyTable(bridge)) }

// turnPoliciesOff removes the network policies of the previous run without cutting the isolated pods off.
func turnPoliciesOff(s Daemon) error {
	if host := s.Host(); host != nil {
		if err := lists.Unseal(host, policyTable(s.Config().Bridge)); err != nil {
			s.Log().Warn("isolated pods are cut off until the next repair", "err", err)
		}
	}
	return errors.Join(RemovePolicies(s.Config().Bridge), removeSavedObjects(s))
}

// removeSavedObjects keeps a later run with policies from starting with outdated objects.
func removeSavedObjects(s Daemon) error {
	if s.Config().DBPrefix == "" {
		return nil
	}

	path, err := s.Config().Files().File(policiesFile)
	if err == nil {
		err = os.Remove(path)
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// buildPolicies creates the part that enforces network policies. The rules of the previous run stay in effect until it has its own.
func (f *Feature) buildPolicies(s Daemon) (err error) {
	table := policyTable(s.Config().Bridge)

	// The kernel may have the rules of a run whose state file is lost.
	if f.sourceOmitted() && lists.NewFilter(table).Installed() {
		f.cfg.Cluster = keepSaved
	}
	if f.cfg.Cluster == nil {
		return turnPoliciesOff(s)
	}

	c := enforce.Config{
		Prepare: lists.BridgeNetfilter,
		OpenLog: func() (enforce.Log, error) { return lists.OpenLog(table) },
		Active:  f.replacePolicyController, Unprotected: f.unprotected, Leak: leakByIPVS, Log: s.Log(),
	}
	if s.Mode() == hostnet.ModeFastdp {
		c.Bypassed = "in mode " + string(hostnet.ModeFastdp) + ", frames between containers do not pass the packet filter; " +
			"use another --mode, or " + optOut
	}
	if s.Config().DBPrefix != "" {
		if c.File, err = s.Config().Files().File(policiesFile); err != nil {
			return err
		}
	}
	c.Endpoints, c.Adopted = f.runningEndpoints()
	c.Filter, c.Guard, err = f.policyFilter(s, c.Endpoints)
	if err != nil {
		return err
	}
	f.enforcer, err = enforce.New(c)
	return err
}

// runningEndpoints returns the pods of previous runs, and the adopted containers that may be pods.
func (f *Feature) runningEndpoints() (pods, adopted []policy.Endpoint) {
	for _, w := range f.core.Workloads() {
		switch att := f.core.Attachments().Describe(w); {
		case isEndpoint(att):
			pods = append(pods, f.endpointOf(att))
		case w.Adopted && !w.Unplugged:
			adopted = append(adopted, f.endpointOf(att))
		}
	}
	return pods, adopted
}

// The enforcer finds these optional methods at run time.
var _, _ enforce.Watcher = (*lists.Filter)(nil), (*lists.Guard)(nil)

// policyFilter returns the host's gate. If the host has no nftables on its bridge, it returns plain tables instead,
// and the enforcer reports what those cannot do.
func (f *Feature) policyFilter(s Daemon, running []policy.Endpoint) (enforce.Filter, enforce.Guard, error) {
	table := policyTable(s.Config().Bridge)

	if host := s.Host(); host != nil {
		gate, err := lists.NewGate(host, f.gateConfig(table, running))
		if err == nil {
			return gate, gate, nil
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			return nil, nil, err
		}
	}
	return lists.NewFilter(table), lists.NewGuard(table), nil
}

func (f *Feature) gateConfig(table lists.Config, running []policy.Endpoint) lists.GateConfig {
	// The enforcer does not exist yet, but the gate calls it only after the enforcer's first update.
	c := lists.GateConfig{
		Config:   table,
		Denies:   func(c allow.Connection) bool { return f.enforcer.Denies(c) },
		Restored: func(ended int) { f.enforcer.Restored(ended) },
	}
	for _, e := range running {
		c.Endpoints = append(c.Endpoints, e.Guarded())
	}
	return c
}

// isEndpoint reports whether network policies apply to an attachment: that of a pod that has started.
func isEndpoint(att api.Attachment) bool { return att.Pod != nil && att.MAC != "" }

// primaryInterface is the name under which container runtimes request a pod's primary interface.
const primaryInterface = "eth0"

func (f *Feature) endpointOf(att api.Attachment) policy.Endpoint {
	e := policy.Endpoint{ID: att.ID, Port: att.Port}
	if att.Pod != nil {
		e.Pod = policy.NamespacedName{Namespace: att.Pod.Namespace, Name: att.Pod.Name}
		e.PodUID = att.Pod.UID
	}

	e.Secondary = f.cfg.ExemptSecondary && att.Interface != primaryInterface
	e.MAC, _ = net.ParseMAC(att.MAC) // it was formatted by us
	for _, p := range att.Addresses {
		e.Addrs, e.Subnets = append(e.Addrs, netip.Addr.Unmap(p.Addr())), append(e.Subnets, p.Masked())
	}
	return e
}

// isolate applies the network policies to a pod before it starts. Other containers have none.
func (f *Feature) isolate(ctx context.Context, w node.Workload) error {
	att := f.core.Attachments().Describe(w)
	if !isEndpoint(att) {
		return nil
	}
	if len(att.Addresses) == 0 {
		return fmt.Errorf("%w: attach a pod without an address: network policies would drop its DHCP packets", node.ErrUnsupported)
	}
	return f.enforcer.Attach(ctx, f.endpointOf(att))
}

// unprotected describes the pods and the traffic that policies do not cover, or returns "".
func (f *Feature) unprotected() string {
	var causes []string
	if pods, _ := f.uncovered(); len(pods) > 0 {
		causes = append(causes, "network policies do not apply to these pods until they are restarted: "+strings.Join(pods, ", "))
	}
	if leak := leakByIPVS(); leak != "" && f.policyCount() > 0 {
		causes = append(causes, leak)
	}
	return strings.Join(causes, "; ")
}

func (f *Feature) policyCount() (n int) {
	f.enforcer.View(func(s *policy.State) { n = len(s.Policies()) + len(s.ClusterPolicies()) })
	return n
}

// ipvsDevice is the interface to which kube-proxy assigns the addresses of Services in its ipvs mode.
const ipvsDevice = "kube-ipvs0"

// leakByIPVS returns a message if kube-proxy uses IPVS, which takes packets from the input hook to the
// output hook, past the rules in the forward hook.
func leakByIPVS() string {
	if _, err := netlink.LinkByName(ipvsDevice); err != nil {
		return ""
	}
	return "connections to Services bypass network policies, because kube-proxy uses IPVS (the interface " + ipvsDevice +
		" exists); switch kube-proxy to the nftables or iptables mode, and then run `kube-proxy --cleanup` or reboot the node, or " + optOut
}
