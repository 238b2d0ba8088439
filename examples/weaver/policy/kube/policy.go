package kube

import (
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// Policy converts a network policy. Each problem names a field that is not enforced as written.
func Policy(o *networking.NetworkPolicy) (p policy.Policy, problems []string) {
	var c converter
	p.NamespacedName = policy.NamespacedName{Namespace: o.Namespace, Name: o.Name}
	p.Isolate = c.isolates(&o.Spec)
	for i, r := range o.Spec.Ingress {
		p.Rules[policy.Ingress] = append(p.Rules[policy.Ingress], c.rule(fmt.Sprintf("ingress[%d]", i), "from", r.From, r.Ports))
	}
	for i, r := range o.Spec.Egress {
		p.Rules[policy.Egress] = append(p.Rules[policy.Egress], c.rule(fmt.Sprintf("egress[%d]", i), "to", r.To, r.Ports))
	}
	var ok bool
	if p.Pods, ok = c.selector("podSelector", &o.Spec.PodSelector); !ok {
		// The policy isolates all pods that meet the other requirements, and allows nothing: it cannot tell to which of them its
		// rules apply.
		p.Rules = [2][]policy.Rule{}
	}
	return p, c.problems
}

// converter collects the problems of one object.
type converter struct{ problems []string }

func (c *converter) problem(format string, args ...any) {
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

// isolates returns the directions in which a policy isolates. Without policyTypes, they are what the API server would fill in.
func (c *converter) isolates(s *networking.NetworkPolicySpec) (dirs [2]bool) {
	for _, t := range s.PolicyTypes {
		switch {
		case strings.EqualFold(string(t), string(networking.PolicyTypeIngress)):
			dirs[policy.Ingress] = true
		case strings.EqualFold(string(t), string(networking.PolicyTypeEgress)):
			dirs[policy.Egress] = true
		default:
			c.problem("policyTypes: %q is neither Ingress nor Egress, so both directions are isolated", t)
			dirs = [2]bool{true, true}
		}
	}
	if len(s.PolicyTypes) == 0 {
		dirs = [2]bool{policy.Ingress: true, policy.Egress: len(s.Egress) > 0}
	}
	return dirs
}

func (c *converter) rule(field, peers string, from []networking.NetworkPolicyPeer, ports []networking.NetworkPolicyPort) (r policy.Rule) {
	for i := range from {
		r.Peers = append(r.Peers, c.peer(fmt.Sprintf("%s.%s[%d]", field, peers, i), &from[i]))
	}
	for i := range ports {
		r.Ports = append(r.Ports, c.port(fmt.Sprintf("%s.ports[%d]", field, i), &ports[i]))
	}
	return r
}

func (c *converter) peer(field string, o *networking.NetworkPolicyPeer) (p policy.Peer) {
	pods, podsOK := c.optionalSelector(field+".podSelector", o.PodSelector)
	namespaces, namespacesOK := c.optionalSelector(field+".namespaceSelector", o.NamespaceSelector)
	switch {
	case !podsOK || !namespacesOK:
		return policy.Peer{}
	case o.IPBlock == nil && pods == nil && namespaces == nil:
		c.problem("%s has no known field, and matches nothing", field)
		return policy.Peer{}
	case o.IPBlock == nil:
		return policy.Peer{Pods: pods, Namespaces: namespaces}
	case pods != nil || namespaces != nil:
		c.problem("%s has an ipBlock and a selector, and matches nothing", field)
		return policy.Peer{}
	}
	block, err := ParseCIDR(o.IPBlock.CIDR)
	if err != nil {
		c.problem("%s.ipBlock.cidr matches nothing: %v", field, err)
		return policy.Peer{}
	}
	p.Block = block
	for i, text := range o.IPBlock.Except {
		except, err := ParseCIDR(text)
		if err != nil {
			c.problem("%s.ipBlock matches nothing: except[%d]: %v", field, i, err)
			return policy.Peer{}
		}
		p.Except = append(p.Except, except)
	}
	return p
}

// leadingZeros matches the zeros that pad a number, and the digit after them.
var leadingZeros = regexp.MustCompile(`\b0+(\d)`)

// ParseCIDR parses a CIDR in any form that some version of the API server has accepted, including
// host bits, leading zeros and IPv4-mapped IPv6 addresses.
func ParseCIDR(text string) (netip.Prefix, error) {
	text = strings.TrimSpace(text)
	address, bits, _ := strings.Cut(text, "/")
	if !strings.Contains(address, ":") {
		address = leadingZeros.ReplaceAllString(address, "$1")
	}
	prefix, err := netip.ParsePrefix(address + "/" + bits)
	if err != nil {
		return prefix, fmt.Errorf("%q is not a CIDR", text)
	}
	if a := prefix.Addr(); a.Is4In6() && prefix.Bits() >= 96 {
		prefix = netip.PrefixFrom(a.Unmap(), prefix.Bits()-96)
	}
	return prefix.Masked(), nil
}

func (c *converter) port(field string, o *networking.NetworkPolicyPort) (p policy.Port) {
	protocol, ok := protocolOf(o.Protocol)
	if !ok {
		c.problem("%s matches nothing: unknown protocol %q (valid: TCP, UDP, SCTP)", field, *o.Protocol)
		return p
	}
	switch {
	case o.Port == nil && o.EndPort != nil:
		c.problem("%s matches nothing: endPort without port", field)
	case o.Port == nil:
		return policy.Port{Protocol: protocol}
	case o.Port.Type == intstr.String && (o.Port.StrVal == "" || o.EndPort != nil):
		c.problem("%s matches nothing: the port is a name, and endPort needs a number", field)
	case o.Port.Type == intstr.String && len(validation.IsValidPortName(o.Port.StrVal)) > 0:
		c.problem("%s matches nothing: %.60q is not a valid port name; write port numbers without quotes", field, o.Port.StrVal)
	case o.Port.Type == intstr.String:
		return policy.Port{Protocol: protocol, Name: o.Port.StrVal}
	default:
		last := o.Port.IntVal
		if o.EndPort != nil {
			last = *o.EndPort
		}
		if o.Port.IntVal < 1 || last > math.MaxUint16 || last < o.Port.IntVal {
			c.problem("%s matches nothing: %d to %d is not a range of ports", field, o.Port.IntVal, last)
			return p
		}
		return policy.Port{Protocol: protocol, First: uint16(o.Port.IntVal), Last: uint16(last)}
	}
	return p
}

// protocolOf converts a protocol, which is TCP if it is missing.
func protocolOf(name *core.Protocol) (policy.Protocol, bool) {
	if name == nil || *name == "" {
		return policy.TCP, true
	}
	all := []policy.Protocol{policy.TCP, policy.UDP, policy.SCTP}
	i := slices.IndexFunc(all, func(p policy.Protocol) bool { return strings.EqualFold(p.String(), string(*name)) })
	if i < 0 {
		return policy.AnyProtocol, false
	}
	return all[i], true
}

func (c *converter) optionalSelector(field string, o *meta.LabelSelector) (*policy.Selector, bool) {
	if o == nil {
		return nil, true
	}
	s, ok := c.selector(field, o)
	return &s, ok
}

var operators = map[meta.LabelSelectorOperator]policy.Operator{
	meta.LabelSelectorOpIn:           policy.In,
	meta.LabelSelectorOpNotIn:        policy.NotIn,
	meta.LabelSelectorOpExists:       policy.Exists,
	meta.LabelSelectorOpDoesNotExist: policy.DoesNotExist,
}

// selector converts a selector. ok is false if it leaves out requirements that it does not understand.
func (c *converter) selector(field string, o *meta.LabelSelector) (s policy.Selector, ok bool) {
	s, ok = policy.Equal(o.MatchLabels), true
	for i, e := range o.MatchExpressions {
		operator, known := operators[e.Operator]
		if !known {
			c.problem("%s.matchExpressions[%d]: operator %q is unknown, so the rules that depend on it allow nothing", field, i, e.Operator)
			ok = false
			continue
		}
		s = append(s, policy.Requirement{Key: e.Key, Operator: operator, Values: e.Values})
	}
	return s, ok
}
