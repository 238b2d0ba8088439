package kube

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/format/textfile"
)

// Problems lists, for each policy, the fields that are not enforced as written.
type Problems map[policy.NamespacedName][]string

const (
	// maxJSON admits several thousand pods as kubectl prints them.
	maxJSON    = 128 << 20
	maxObjects = 200_000
	// maxObjectSize is twice the API server's request limit, to allow for indentation.
	maxObjectSize = 6 << 20
	// A value of three bytes can decode to a struct of 400 bytes, so values are limited as well.
	maxObjectValues = 50_000
	maxPolicyValues = 1_000_000 // in all policies together, because they stay in memory
	maxListDepth    = 3
)

var errTooManyObjects = fmt.Errorf("too large: the limit is %d objects", maxObjects)

// Read reads namespaces, pods, nodes and both kinds of network policies in JSON or YAML, such as the
// output of
//
//	kubectl get namespaces,pods,nodes,networkpolicies,clusternetworkpolicies --all-namespaces -o json
//
// As with kubectl, a pod or policy without a namespace belongs to the namespace "default". Built-in
// kinds that do not affect policies, such as Service and Deployment, are skipped.
//
// Read returns an error for unknown kinds, API versions and fields, for duplicate keys and objects,
// and for input that appears truncated. It accepts up to 128 MiB of JSON or 16 MiB of YAML. Invalid
// values inside a policy are not errors: they fail closed, and are returned as problems.
func Read(r io.Reader) (s *policy.State, problems Problems, err error) {
	text, err := textfile.ReadAll(r, maxJSON)
	if err != nil {
		return nil, nil, err
	}
	return parse(text)
}

// ReadFile is like [Read] for a file or a named pipe. Its errors include the path.
func ReadFile(path string) (*policy.State, Problems, error) {
	text, err := textfile.Read(path, maxJSON)
	if err != nil {
		return nil, nil, err
	}
	s, problems, err := parse(text)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", path, err)
	}
	return s, problems, nil
}

func parse(text []byte) (*policy.State, Problems, error) {
	return parseWith(text, func(string, []byte) error { return nil })
}

// parseWith also passes the objects that do not affect policies, and the nodes, to skipped.
func parseWith(text []byte, skipped func(kind string, raw []byte) error) (*policy.State, Problems, error) {
	docs, err := documents(text)
	if err != nil {
		return nil, nil, err
	}
	if err := checkEnd(text); err != nil {
		return nil, nil, err
	}
	p := parser{state: policy.NewState(), problems: Problems{}, seen: map[string]bool{}, skipped: skipped}
	for _, doc := range docs {
		if err := p.add(doc.json, "", 0); err != nil {
			return nil, nil, fmt.Errorf("document at line %d: %w", doc.line, err)
		}
	}
	if len(p.seen) == p.nodes {
		return nil, nil, errors.New("no namespaces, pods or network policies in the input")
	}
	if err := p.checkNodes(); err != nil {
		return nil, nil, err
	}
	p.state.SetClusterPolicies(p.cluster)
	return p.state, p.problems, nil
}

// checkNodes returns an error if a rule selects nodes, and the nodes are invalid or missing.
// Otherwise nodes have no effect on policies, and mistakes in them are ignored.
func (p *parser) checkNodes() error {
	for _, c := range p.cluster {
		if !slices.ContainsFunc(c.Rules[policy.Egress], func(r policy.ClusterRule) bool { return len(r.Nodes) > 0 }) {
			continue
		}
		if p.nodes == 0 && p.nodeErr == nil {
			return fmt.Errorf("ClusterNetworkPolicy %q selects nodes, but the input has no nodes", c.Name)
		}
		return p.nodeErr
	}
	return nil
}

// checkEnd rejects YAML that stops where a value should follow.
func checkEnd(text []byte) error {
	text = bytes.TrimRight(text, " \t\n")
	last := bytes.TrimSpace(text[bytes.LastIndexByte(text, '\n')+1:])
	if bytes.HasSuffix(last, []byte(":")) && !bytes.Contains(last, []byte("#")) || string(last) == "-" {
		return fmt.Errorf("line %d: no value after %.60q; the file may be truncated (write {} or [] for an empty value)", lineBreaks(text)+1, last)
	}
	return nil
}

// A parser collects the objects of one file.
type parser struct {
	state          *policy.State
	problems       Problems
	cluster        []policy.ClusterPolicy
	seen           map[string]bool // by kind and name
	skipped        func(kind string, raw []byte) error
	objects, nodes int
	nodeErr        error // the first mistake in a node
	policyValues   int
}

// add adds an object or the items of a list. The API server omits the kind of the items in a typed
// list such as PodList, so the caller passes it as itemKind.
func (p *parser) add(raw []byte, itemKind string, depth int) error {
	if p.objects++; p.objects > maxObjects {
		return errTooManyObjects
	}
	var head struct {
		Kind, APIVersion string
		Items            rawJSON
	}
	if raw[0] != '{' {
		return fmt.Errorf("not a Kubernetes object: %.40s", raw)
	}
	if err := json.Unmarshal(raw, &head); err != nil {
		return fmt.Errorf("not a Kubernetes object: %w", err)
	}
	kind := cmp.Or(head.Kind, itemKind)
	if err := checkKind(kind, head.APIVersion); err != nil {
		return err
	}
	switch itemKind, isList := strings.CutSuffix(kind, "List"); {
	case isList:
		return p.addList(raw, itemKind, depth)
	case head.Items != nil:
		return fmt.Errorf(`%s has "items" but is not a list`, kind)
	case kind == "Node":
		if err := p.addObject(raw, kind); err == nil {
			p.nodes++
		} else if p.nodeErr == nil {
			p.nodeErr = err
		}
		return p.skipped(kind, raw)
	case apiVersions[kind] == nil:
		return p.skipped(kind, raw)
	}
	return p.addObject(raw, kind)
}

func (p *parser) addList(raw []byte, itemKind string, depth int) error {
	if depth == maxListDepth {
		return fmt.Errorf("lists are nested more than %d levels deep", maxListDepth)
	}
	var list struct {
		meta.TypeMeta `json:",inline"`
		Metadata      meta.ListMeta `json:"metadata"`
		Items         rawJSON       `json:"items"`
	}
	if err := unmarshalStrict(raw, &list, nothingTolerated); err != nil {
		return fmt.Errorf("%sList: %w", itemKind, err)
	}
	if list.Metadata.Continue != "" {
		return fmt.Errorf("%sList is one page of a longer list: metadata.continue is set", itemKind)
	}
	if string(list.Items) == "null" {
		return nil
	}
	items := json.NewDecoder(bytes.NewReader(list.Items))
	if open, _ := items.Token(); open != json.Delim('[') {
		return fmt.Errorf(`%sList: "items" is missing or not a list`, itemKind)
	}
	for i := 0; items.More(); i++ {
		var item json.RawMessage
		err := items.Decode(&item)
		if err == nil {
			err = p.add(item, itemKind, depth+1)
		}
		if err != nil {
			return fmt.Errorf("items[%d]: %w", i, err)
		}
	}
	return nil
}

func (p *parser) addObject(raw []byte, kind string) error {
	values := countValues(raw)
	if len(raw) > maxObjectSize || values > maxObjectValues {
		return fmt.Errorf("%s is too large: the limits are %d MiB and %d values", kind, maxObjectSize>>20, maxObjectValues)
	}
	var object meta.Object
	tolerated := isNewerField
	switch kind {
	case "Namespace":
		object = new(core.Namespace)
	case "Pod":
		object = new(core.Pod)
	case "Node":
		object = new(core.Node)
	default:
		if p.policyValues += values; p.policyValues > maxPolicyValues {
			return fmt.Errorf("too large: the limit is %d values in all policies", maxPolicyValues)
		}
		if object = new(networking.NetworkPolicy); kind == "ClusterNetworkPolicy" {
			object = new(clusterPolicy)
		}
		tolerated = func(path string) bool { return path == "status" } // NetworkPolicy had it in Kubernetes 1.24 to 1.27
	}
	err := unmarshalStrict(raw, object, tolerated)
	if object.GetName() == "" {
		return fmt.Errorf("%s: %w", kind, cmp.Or(err, errors.New("metadata.name is missing")))
	}
	id := fmt.Sprintf("%s %.300q", kind, object.GetName())
	if kind == "Pod" || kind == "NetworkPolicy" {
		object.SetNamespace(cmp.Or(object.GetNamespace(), meta.NamespaceDefault))
		id = fmt.Sprintf("%s %.400q", kind, object.GetNamespace()+"/"+object.GetName())
	}
	if err == nil {
		err = checkObject(raw, object)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", id, err)
	}
	if p.seen[id] {
		return fmt.Errorf("%s is defined twice", id)
	}
	p.seen[id] = true
	if o, ok := object.(*clusterPolicy); ok {
		converted, problems := o.convert()
		if p.cluster = append(p.cluster, converted); len(problems) > 0 {
			p.problems[converted.ID()] = problems
		}
	}
	Add(p.state, p.problems, object)
	return nil
}

// Add adds a *core.Namespace, *core.Pod, *core.Node or *networking.NetworkPolicy to s, and records
// the problems of a policy. It ignores objects of other types.
func Add(s *policy.State, problems Problems, object any) {
	switch o := object.(type) {
	case *core.Namespace:
		s.SetNamespace(o.Name, o.Labels)
	case *core.Pod:
		s.SetPod(Pod(o))
	case *core.Node:
		s.SetNode(Node(o))
	case *networking.NetworkPolicy:
		p, found := Policy(o)
		if s.SetPolicy(p); len(found) > 0 {
			problems[p.NamespacedName] = found
		}
	}
}
