package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/policygate"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/nft"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/host/engine"
	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/host/gate"
)

// policiesFile is the name of the file with the objects of the cluster.
const policiesFile = "policies.json"

// logGroup is the NFLOG group of Weave Net, for which users have tools.
const logGroup = 86

func policyTable(bridge string) nft.Config {
	return nft.Config{Table: "overweave-policy-" + bridge, LogGroup: logGroup}
}

// RemovePolicies removes the rules of a run with network policies.
func RemovePolicies(bridge string) error {
	table := policyTable(bridge)
	// The guard goes first, because it drops the packets that the filter has not labelled.
	err := errors.Join(nft.NewGuard(table).Remove(), nft.NewFilter(table).Remove())
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// gateOf returns the gate of a host, which is not part of the public API.
func gateOf(host *hostnet.Host) *gate.Keeper { return (*engine.Host)(host).Gate() }

// turnPoliciesOff removes the network policies of the previous run without cutting the isolated pods off.
func turnPoliciesOff(s Daemon) error {
	if host := s.Host(); host != nil {
		if err := gateOf(host).UnsealPolicies(policyTable(s.Config().Bridge).Table); err != nil {
			s.Log().Warn("isolated pods are cut off until the next repair", "err", err)
		}
	}
	return RemovePolicies(s.Config().Bridge)
}

// buildPolicies creates the part that enforces network policies. The rules of the previous run stay in effect until it has its own.
func (f *Feature) buildPolicies(s Daemon) (err error) {
	if f.cfg.Cluster == nil {
		return turnPoliciesOff(s)
	}
	table := policyTable(s.Config().Bridge)
	c := enforce.Config{
		Prepare: nft.BridgeNetfilter,
		OpenLog: func() (enforce.Log, error) { return nft.OpenLog(table) },
		Active:  f.replacePolicyController, Unprotected: f.unprotected, Log: s.Log(),
	}
	if s.Mode() == hostnet.ModeFastdp {
		c.Bypassed = "in mode " + string(hostnet.ModeFastdp) + ", frames between containers do not pass the packet filter; " +
			"use another --mode, or turn policies off with EXPECT_NPC=0 in the add-on or by omitting --network-policies"
	}
	if s.Config().DBPrefix != "" {
		if c.File, err = s.Config().Files().File(policiesFile); err != nil {
			return err
		}
	}
	for _, att := range s.Attachments().List() {
		if isEndpoint(att) {
			c.Endpoints = append(c.Endpoints, f.endpointOf(att))
		}
	}
	c.Filter, c.Guard = policyFilter(s, c.Endpoints)
	f.enforcer, err = enforce.New(c)
	return err
}

// policyFilter returns the host's gate. If the host has no nftables on its bridge, it returns plain tables instead,
// and the enforcer reports what those cannot do.
func policyFilter(s Daemon, running []policy.Endpoint) (enforce.Filter, enforce.Guard) {
	table := policyTable(s.Config().Bridge)
	host := s.Host()
	if host == nil || !gateOf(host).SupportsLists() {
		return nft.NewFilter(table), nft.NewGuard(table)
	}
	filter := policygate.New(policygate.Config{Gate: gateOf(host), Table: table.Table, LogGroup: logGroup, Endpoints: running, Log: s.Log()})
	return filter, filter
}

// replacePolicyController removes the rules of Weave Net's policy controller, which drop connections to pods that it does not know.
func (f *Feature) replacePolicyController() error {
	f.core.Host().Wake() // to isolate the pods that it has isolated

	subnets := (*engine.Host)(f.core.Host()).Firewall().Status().Subnets
	removed, err := firewall.RemoveWeaveNetPolicy(f.core.Config().Bridge, subnets...)
	if len(removed) > 0 {
		f.core.Log().Info("rules of Weave Net's policy controller removed", "removed", removed)
	}
	return err
}

// isEndpoint reports whether network policies apply to an attachment: that of a pod that has started.
func isEndpoint(att api.Attachment) bool { return att.Pod != nil && att.MAC != "" }

// primaryInterface is the name under which container runtimes request a pod's primary interface.
const primaryInterface = "eth0"

func (f *Feature) endpointOf(att api.Attachment) policy.Endpoint {
	e := policy.Endpoint{
		ID: att.ID, Pod: policy.NamespacedName{Namespace: att.Pod.Namespace, Name: att.Pod.Name}, PodUID: att.Pod.UID, Port: att.Port,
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

// adoptTimeout limits how long a repair waits for a request that has locked an adopted container.
const adoptTimeout = 100 * time.Millisecond

// isolateAdopted applies the network policies to an adopted container that has the address of a pod. It runs in
// every repair pass, because the cluster's pods may become known later.
func (f *Feature) isolateAdopted(ctx context.Context, w node.Workload) error {
	if !w.Adopted || isEndpoint(f.core.Attachments().Describe(w)) {
		return nil
	}
	for _, addr := range w.Addresses {
		pod, known := f.podAt(addr.Addr())
		if !known {
			continue
		}
		locking, cancel := context.WithTimeout(ctx, adoptTimeout)
		defer cancel()
		err := f.core.Update(locking, w.ID, func(w *node.Workload) error {
			w.Labels = core.PodLabels(&api.Pod{Namespace: pod.Namespace, Name: pod.Name})
			return f.enforcer.Attach(ctx, f.endpointOf(f.core.Attachments().Describe(*w)))
		})
		if err == nil {
			f.core.Log().Info("network policies applied to an adopted pod", "attachment", w.ID, "pod", pod)
		} else if errors.Is(err, node.ErrNotAttached) || errors.Is(err, context.DeadlineExceeded) { // the next pass tries again
			return nil
		}
		return err
	}
	return nil
}

// podAt returns the pod of the cluster that has an address.
func (f *Feature) podAt(addr netip.Addr) (name policy.NamespacedName, known bool) {
	name = f.enforcer.Decide(policy.Connection{Source: addr}).Ends[policy.Egress].Pod
	return name, name != policy.NamespacedName{}
}

// unprotected describes the pods and the traffic that policies do not cover, or returns "".
func (f *Feature) unprotected() string {
	return strings.Trim(f.withoutPolicies()+"; "+f.bypassedByIPVS(), "; ")
}

// ipvsDevice is the interface to which kube-proxy assigns the addresses of Services in its ipvs mode.
const ipvsDevice = "kube-ipvs0"

// bypassedByIPVS returns a message if the cluster has policies and kube-proxy uses IPVS, which takes
// packets from the input hook to the output hook, past the rules in the forward hook.
func (f *Feature) bypassedByIPVS() string {
	if _, err := netlink.LinkByName(ipvsDevice); err != nil {
		return ""
	}
	policies := 0
	f.enforcer.View(func(s *policy.State) { policies = len(s.Policies()) + len(s.ClusterPolicies()) })
	if policies == 0 {
		return ""
	}
	return "connections to Services bypass network policies, because kube-proxy uses IPVS (the interface " + ipvsDevice +
		" exists); switch kube-proxy to the nftables or iptables mode, and then run `kube-proxy --cleanup` or reboot the node"
}

// withoutPolicies describes the pods of this host to which no network policies apply, "" if there are none. Their addresses are those of no
// attachment: Weave Net has attached them, and a daemon in a container does not see them unless it has the folder with their network
// namespaces. Or a version attached them that did not store the MAC addresses of pods while it had no policies.
func (f *Feature) withoutPolicies() string {
	var pods []string
	for _, o := range f.core.Pools().Owners() {
		if att, _ := f.core.Attachments().Get(o.Owner); isEndpoint(att) {
			continue
		}
		for _, addr := range o.Addrs {
			if pod, known := f.podAt(addr.Addr()); known {
				pods = append(pods, pod.String())
			}
		}
	}
	if len(pods) == 0 {
		return ""
	}
	slices.Sort(pods)
	return "network policies do not apply to these pods until they are restarted: " + strings.Join(slices.Compact(pods), ", ")
}
