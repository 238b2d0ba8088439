package kube

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// The types below mirror ClusterNetworkPolicy in sigs.k8s.io/network-policy-api v0.3.1, whose API
// versions v1beta1 and v1alpha2 have the same schema. The subject and the rules stay raw JSON until
// they are converted, so that a field of a newer CRD makes only its own rule fail closed.

type clusterPolicy struct {
	meta.TypeMeta   `json:",inline"`
	meta.ObjectMeta `json:"metadata"`
	Spec            struct {
		Tier     policy.Tier       `json:"tier"`
		Priority *int              `json:"priority"`
		Subject  json.RawMessage   `json:"subject"`
		Ingress  []json.RawMessage `json:"ingress"`
		Egress   []json.RawMessage `json:"egress"`
	} `json:"spec"`
}

type clusterRule struct {
	Name      string            `json:"name"`
	Action    policy.Action     `json:"action"`
	From      []clusterPods     `json:"from"`
	To        []clusterPeer     `json:"to"`
	Protocols []clusterProtocol `json:"protocols"`
}

// clusterPods is a subject or an ingress peer.
type clusterPods struct {
	Namespaces *meta.LabelSelector `json:"namespaces"`
	Pods       *struct {
		NamespaceSelector meta.LabelSelector  `json:"namespaceSelector"`
		PodSelector       *meta.LabelSelector `json:"podSelector"`
	} `json:"pods"`
}

type clusterPeer struct {
	clusterPods `json:",inline"`
	Nodes       *meta.LabelSelector `json:"nodes"`
	Networks    []string            `json:"networks"`
	DomainNames []string            `json:"domainNames"`
}

type clusterProtocol struct {
	TCP       *clusterPorts `json:"tcp"`
	UDP       *clusterPorts `json:"udp"`
	SCTP      *clusterPorts `json:"sctp"`
	NamedPort string        `json:"destinationNamedPort"`
}

type clusterPorts struct {
	Destination struct {
		Number int `json:"number"`
		Range  *struct {
			Start int `json:"start"`
			End   int `json:"end"`
		} `json:"range"`
	} `json:"destinationPort"`
}

var errOneField = errors.New("exactly one known field must be set")

// ClusterPolicy converts a ClusterNetworkPolicy from JSON. It returns an error only if the JSON is
// not such an object at all.
//
// A rule that cannot be enforced as written fails closed, as the API requires, and is reported as a
// problem: an Accept rule matches nothing, and any other rule denies all traffic in its direction.
// If the tier or the subject is not understood, the policy applies to all pods in the Admin tier,
// and can only deny.
func ClusterPolicy(text []byte) (p policy.ClusterPolicy, problems []string, err error) {
	var o clusterPolicy
	if err := json.Unmarshal(text, &o); err != nil {
		return p, nil, fmt.Errorf("decode ClusterNetworkPolicy: %w", err)
	}
	p, problems = o.convert()
	return p, problems, nil
}

func (o *clusterPolicy) convert() (p policy.ClusterPolicy, problems []string) {
	p = policy.ClusterPolicy{Name: o.Name, Tier: o.Spec.Tier, Priority: *cmp.Or(o.Spec.Priority, new(0))}
	if p.Tier != policy.Admin && p.Tier != policy.Baseline {
		problems = append(problems, fmt.Sprintf("unknown tier %.60q; the policy is in the Admin tier, and can only deny", p.Tier))
		p.Tier = policy.Admin
	}
	if subject, err := o.subject(); err != nil {
		problems = append(problems, fmt.Sprintf("subject: %v; the policy applies to all pods, and can only deny", err))
	} else {
		p.Namespaces, p.Pods = *subject.Namespaces, *subject.Pods
	}
	onlyDeny := len(problems) > 0
	for i, rules := range o.rules() {
		dir := policy.Direction(i)
		for j, raw := range rules {
			r, err := convertRule(raw, dir)
			switch {
			case r.Action == policy.ActionAccept && (err != nil || onlyDeny):
				r.Rule, r.Nodes = policy.Rule{Peers: []policy.Peer{{}}}, nil
			case err != nil:
				r = policy.ClusterRule{Name: r.Name, Action: policy.ActionDeny}
			case onlyDeny:
				r.Action = policy.ActionDeny
			}
			if err != nil && r.Action == policy.ActionAccept {
				problems = append(problems, fmt.Sprintf("%s[%d] accepts nothing: %v", dir, j, err))
			} else if err != nil {
				problems = append(problems, fmt.Sprintf("%s[%d] denies all %[1]s: %[3]v", dir, j, err))
			}
			p.Rules[dir] = append(p.Rules[dir], r)
		}
	}
	return p, problems
}

func (o *clusterPolicy) rules() [2][]json.RawMessage {
	return [2][]json.RawMessage{policy.Ingress: o.Spec.Ingress, policy.Egress: o.Spec.Egress}
}

func (o *clusterPolicy) subject() (policy.Peer, error) {
	var subject clusterPods
	if len(o.Spec.Subject) == 0 {
		return policy.Peer{}, errors.New("missing")
	}
	if err := unmarshalStrict(o.Spec.Subject, &subject, nothingTolerated); err != nil {
		return policy.Peer{}, err
	}
	return subject.convert()
}

func nothingTolerated(string) bool { return false }

// convertRule returns the name and the action of a rule even if it fails.
func convertRule(raw []byte, dir policy.Direction) (r policy.ClusterRule, err error) {
	var o clusterRule
	err = unmarshalStrict(raw, &o, nothingTolerated)
	r.Name, r.Action = o.Name, o.Action
	field, peers, opposite := "to", o.To, len(o.From)
	if dir == policy.Ingress {
		field, peers, opposite = "from", nil, len(o.To)
		for _, from := range o.From {
			peers = append(peers, clusterPeer{clusterPods: from})
		}
	}
	switch {
	case err != nil:
		return r, err
	case o.Action != policy.ActionAccept && o.Action != policy.ActionDeny && o.Action != policy.ActionPass:
		return r, fmt.Errorf("unknown action %.60q (valid: Accept, Deny, Pass)", o.Action)
	case len(peers) == 0 || opposite > 0:
		return r, fmt.Errorf("an %s rule must list its peers in %q", dir, field)
	case o.Protocols != nil && len(o.Protocols) == 0:
		return r, errors.New("protocols is empty")
	}
	named := false
	for i, protocol := range o.Protocols {
		ports, err := protocol.convert()
		if err != nil {
			return r, fmt.Errorf("protocols[%d]: %w", i, err)
		}
		r.Ports, named = append(r.Ports, ports...), named || protocol.NamedPort != ""
	}
	for i, peer := range peers {
		if err := peer.addTo(&r, named); err != nil {
			return r, fmt.Errorf("%s[%d]: %w", field, i, err)
		}
	}
	return r, nil
}

// convert returns a peer in which both selectors are set.
func (o clusterPods) convert() (p policy.Peer, err error) {
	namespaces, pods := o.Namespaces, &meta.LabelSelector{}
	if count(o.Namespaces != nil, o.Pods != nil) != 1 {
		return p, errOneField
	}
	if o.Pods != nil {
		if namespaces, pods = &o.Pods.NamespaceSelector, o.Pods.PodSelector; pods == nil {
			return p, errors.New("pods.podSelector is missing")
		}
	}
	p.Namespaces, p.Pods = new(policy.Selector), new(policy.Selector)
	if *p.Namespaces, err = exactSelector(namespaces); err == nil {
		*p.Pods, err = exactSelector(pods)
	}
	return p, err
}

// addTo adds the peer to a rule. named reports that the rule has a named port.
func (o clusterPeer) addTo(r *policy.ClusterRule, named bool) error {
	switch {
	case count(o.Namespaces != nil, o.Pods != nil, o.Nodes != nil, len(o.Networks) > 0, o.DomainNames != nil) != 1:
		return errOneField
	case o.DomainNames != nil:
		return errors.New("domainNames is not supported")
	case o.Namespaces != nil || o.Pods != nil:
		peer, err := o.convert()
		r.Peers = append(r.Peers, peer)
		return err
	case named:
		return errors.New("nodes and networks have no named ports")
	case o.Nodes != nil:
		nodes, err := exactSelector(o.Nodes)
		r.Nodes = append(r.Nodes, nodes)
		return err
	}
	for _, text := range o.Networks {
		block, err := ParseCIDR(text)
		if err != nil {
			return err
		}
		r.Peers = append(r.Peers, policy.Peer{Block: block})
	}
	return nil
}

func (o clusterProtocol) convert() (list []policy.Port, err error) {
	if count(o.TCP != nil, o.UDP != nil, o.SCTP != nil, o.NamedPort != "") != 1 {
		return nil, errOneField
	}
	protocols := []policy.Protocol{policy.TCP, policy.UDP, policy.SCTP}
	for i, ports := range []*clusterPorts{o.TCP, o.UDP, o.SCTP} {
		if o.NamedPort != "" { // the pod's port determines the protocol
			list = append(list, policy.Port{Protocol: protocols[i], Name: o.NamedPort})
		}
		if ports == nil {
			continue
		}
		d := ports.Destination
		first, last := d.Number, d.Number
		if d.Range != nil {
			first, last = d.Range.Start, d.Range.End
		}
		if first < 1 || last < first || last > math.MaxUint16 || d.Range != nil && d.Number != 0 {
			return nil, errors.New("destinationPort needs either a number or a range, from 1 to 65535")
		}
		list = append(list, policy.Port{Protocol: protocols[i], First: uint16(first), Last: uint16(last)})
	}
	return list, nil
}

// exactSelector converts a selector that must be valid as a whole. The CRD does not validate
// selectors, so the API server accepts unknown operators and labels that no object can have.
func exactSelector(o *meta.LabelSelector) (policy.Selector, error) {
	if _, err := meta.LabelSelectorAsSelector(o); err != nil {
		return nil, fmt.Errorf("invalid selector: %.300s", err)
	}
	s, _ := new(converter).selector("", o) // it is valid
	return s, nil
}

func count(conditions ...bool) (n int) {
	for _, met := range conditions {
		if met {
			n++
		}
	}
	return n
}
