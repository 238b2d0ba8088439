package backupfile

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/backup"
)

const header = "# An Overweave cluster. To restore it, run \"weaver apply -f FILE\" on each host.\n"

// Format returns the file for a backup.
func Format(c backup.Cluster) ([]byte, error) {
	out := bytes.NewBufferString(header)
	if slices.ContainsFunc(c.Hosts, func(h backup.Host) bool { return h.Missed != "" }) {
		out.WriteString("# INCOMPLETE: see the hosts with the key \"missed\".\n")
	}

	// Each value stays on one line, so that grep and diff show it whole.
	dumper, err := yaml.NewDumper(out, yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(-1))
	if err != nil {
		return nil, err
	}
	err = errors.Join(dumper.Dump(encode(reflect.ValueOf(c))), dumper.Close())
	return out.Bytes(), err
}

func encode(v reflect.Value) *yaml.Node {
	switch value := v.Interface().(type) {
	case backup.Cluster, backup.Host, backup.Workload:
		return encodeStruct(v, 0)
	case backup.Network, backup.Exposure, backup.Route, backup.Name:
		return encodeStruct(v, yaml.FlowStyle)
	case *allow.List:
		return quoted(value.String()) // without quotes, a cut could turn "db:5432" into the wider "db"
	case map[string]string:
		return encodeLabels(value)
	case bool, int:
		return &yaml.Node{Kind: yaml.ScalarNode, Value: fmt.Sprint(value)}
	}

	if v.Kind() == reflect.Slice {
		return encodeSlice(v)
	}
	return scalar(fmt.Sprint(v.Interface()))
}

func encodeStruct(v reflect.Value, style yaml.Style) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode, Style: style}
	for field, value := range v.Fields() {
		key, required := keyOf(field)
		if required || !value.IsZero() {
			n.Content = append(n.Content, scalar(key), encode(value))
		}
	}
	return n
}

func encodeSlice(v reflect.Value) *yaml.Node {
	n := &yaml.Node{Kind: yaml.SequenceNode}
	for _, element := range v.Seq2() {
		n.Content = append(n.Content, encode(element))
	}

	if len(n.Content) > 0 && n.Content[0].Kind == yaml.ScalarNode {
		n.Style = yaml.FlowStyle
	}
	return n
}

func encodeLabels(labels map[string]string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		n.Content = append(n.Content, scalar(key), quoted(labels[key]))
	}
	return n
}

// plainText matches the text that needs no quotes. It excludes the colon, because tools for
// YAML 1.1 read some MAC addresses as numbers in base 60.
var plainText = regexp.MustCompile(`^\w[\w./-]*$`)

func scalar(text string) *yaml.Node {
	if !plainText.MatchString(text) {
		return quoted(text)
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text} // the tag adds quotes to "null" or "12"
}

func quoted(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: text}
}
