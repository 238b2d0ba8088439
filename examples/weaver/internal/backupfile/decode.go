package backupfile

import (
	"encoding"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/fastdp/allow"
)

// The YAML library can decode into structs itself, but it takes an empty value for a missing value,
// which would lift an access list. It also names no line for an invalid address.

// decode stores a node in v, and records the lines of the values below path.
func (f *File) decode(n *yaml.Node, path string, v reflect.Value) error {
	if err := checkPlain(n); err != nil {
		return err
	}

	switch target := v.Addr().Interface().(type) {
	case **allow.List:
		return f.explain(path, decodeList(n, target))
	case *map[string]string:
		return decodeLabels(n, target)
	case encoding.TextUnmarshaler, *string, *bool, *int:
		return f.explain(path, decodeScalar(n, v))
	}

	if v.Kind() == reflect.Slice {
		return f.decodeSlice(n, path, v)
	}
	return f.decodeStruct(n, path, v)
}

// explain adds the line and the key to the error of a value. It returns nil if err is nil.
func (f *File) explain(path string, err error) error {
	if err == nil {
		return nil
	}
	key, _, _ := strings.Cut(path[strings.LastIndex(path, ".")+1:], "[")
	return errorAt(f.lines[path], "%s: %v", key, err)
}

// checkPlain refuses the features of YAML that would hide a part of a value. For example, the
// parser takes "!db web" for the value "web" with a tag.
func checkPlain(n *yaml.Node) error {
	tagged := n.Style&yaml.TaggedStyle != 0 || n.Tag == "!"
	if n.Kind == yaml.AliasNode || n.Anchor != "" || tagged {
		return errorAt(n.Line, "YAML anchors, aliases and tags are not supported; write the value out, in quotes")
	}
	return nil
}

func isNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }

// pairs yields the keys and values of a mapping, and nothing for any other node.
func pairs(n *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		if n.Kind != yaml.MappingNode {
			return
		}
		for pair := range slices.Chunk(n.Content, 2) {
			if !yield(pair[0], pair[1]) {
				return
			}
		}
	}
}

func (f *File) decodeStruct(n *yaml.Node, path string, v reflect.Value) error {
	var keys, missing []string
	for field := range v.Type().Fields() {
		key, required := keyOf(field)
		keys = append(keys, key)
		if required {
			missing = append(missing, key)
		}
	}
	if n.Kind != yaml.MappingNode {
		return errorAt(n.Line, "want keys with values, such as \"%s: ...\"", keys[0])
	}

	for key, value := range pairs(n) {
		i := slices.Index(keys, key.Value)
		if i < 0 {
			return errorAt(key.Line, "unknown key %.64q (valid: %s)", key.Value, strings.Join(keys, ", "))
		}

		at := strings.TrimPrefix(path+"."+key.Value, ".")
		if first := f.lines[at]; first != 0 {
			return errorAt(key.Line, "%s is already set in line %d", key.Value, first)
		}
		f.lines[at] = key.Line

		if err := f.decode(value, at, v.Field(i)); err != nil {
			return err
		}
		missing = slices.DeleteFunc(missing, func(k string) bool { return k == key.Value })
	}

	switch {
	case len(missing) == 0:
		return nil
	case strings.HasPrefix(missing[0], "allow"):
		return errorAt(n.Line, "%s is missing; %v", missing[0], errNoRules)
	}
	return errorAt(n.Line, "%s is missing", missing[0])
}

func (f *File) decodeSlice(n *yaml.Node, path string, v reflect.Value) error {
	if n.Kind != yaml.SequenceNode {
		return f.explain(path, errors.New(`want a list, either in [brackets] or in lines that start with "- "`))
	}

	for i, element := range n.Content {
		at := fmt.Sprintf("%s[%d]", path, i)
		f.lines[at] = element.Line

		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
		if err := f.decode(element, at, v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// textOf returns the text of a scalar, whatever type YAML would give it. An empty value is an
// error, because it is what an unset variable leaves in a template.
func textOf(n *yaml.Node) (string, error) {
	if n.Kind != yaml.ScalarNode {
		return "", errors.New("want a single value")
	}
	if isNull(n) || n.Value == "" {
		return "", errors.New("the value is empty")
	}
	return n.Value, nil
}

func decodeScalar(n *yaml.Node, v reflect.Value) error {
	text, err := textOf(n)
	if err != nil {
		return err
	}

	var want string
	switch target := v.Addr().Interface().(type) {
	case *string:
		*target = text
	case *bool:
		want = "true or false"
		err = (&yaml.Node{Kind: yaml.ScalarNode, Value: text}).Decode(target) // even in quotes
	case *int:
		want = "a number"
		*target, err = strconv.Atoi(text)
	case *netip.Prefix:
		want = "an address with a prefix length, such as 10.32.0.0/24"
		*target, err = netip.ParsePrefix(text)
	case *netip.Addr:
		want = "an address without a prefix length"
		*target, err = netip.ParseAddr(text)
	case encoding.TextUnmarshaler:
		return target.UnmarshalText([]byte(text))
	}

	if err != nil {
		return fmt.Errorf("invalid value %.64q; want %s", text, want)
	}
	return nil
}

var errNoRules = errors.New(`write rules, "none" to deny everything, or "any" to allow everything`)

// decodeList accepts the text of an access list, or a sequence of rules.
func decodeList(n *yaml.Node, target **allow.List) (err error) {
	elements := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		elements = n.Content
	}

	var rules []string
	for _, element := range elements {
		text, err := textOf(element)
		if err != nil || checkPlain(element) != nil {
			return errNoRules
		}
		rules = append(rules, text)
	}
	if len(rules) == 0 {
		return errNoRules
	}

	*target, err = allow.Parse(strings.Join(rules, ","))
	return err
}

func decodeLabels(n *yaml.Node, target *map[string]string) error {
	if n.Kind != yaml.MappingNode {
		return errorAt(n.Line, "labels: want keys with values")
	}

	labels := map[string]string{}
	for key, value := range pairs(n) {
		if key.Kind != yaml.ScalarNode || value.Kind != yaml.ScalarNode || checkPlain(value) != nil {
			return errorAt(key.Line, "labels: want a key with a single value")
		}
		if _, repeated := labels[key.Value]; repeated {
			return errorAt(key.Line, "label %q is listed twice", key.Value)
		}
		labels[key.Value] = value.Value
	}

	if len(labels) > 0 {
		*target = labels
	}
	return nil
}
