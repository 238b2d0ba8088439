package kube

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/examples/weaver/internal/yamlerror"
)

const (
	// maxDepth limits nesting. The managedFields of a pod, the deepest real data, need about 20.
	maxDepth = 100
	// The YAML parser builds a tree of about 200 bytes per value, so YAML has tighter limits than
	// JSON. They admit several hundred pods as kubectl prints them.
	maxYAML        = 16 << 20
	maxYAMLEntries = 300_000
	// maxYAMLValues applies after aliases are expanded. An entry is at most a key and a value.
	maxYAMLValues = 2 * maxYAMLEntries
	// maxKey is the longest key that YAML allows without the "?" indicator.
	maxKey = 1024
)

var errTooDeep = fmt.Errorf("nested more than %d levels deep", maxDepth)

// A document is a top-level value of a file, in JSON.
type document struct {
	line int
	json []byte
}

// jsonStart tells JSON from YAML in flow style, which usually has no quotes around keys.
var jsonStart = regexp.MustCompile(`^\s*\{\s*"`)

// documents splits a stream of JSON objects or YAML documents.
func documents(text []byte) ([]document, error) {
	if !jsonStart.Match(text) {
		return yamlDocuments(text)
	}
	docs, err := jsonDocuments(text)
	if err != nil && !errors.Is(err, errTooDeep) {
		if docs, yamlErr := yamlDocuments(text); yamlErr == nil {
			return docs, nil
		}
	}
	return docs, err
}

func jsonDocuments(text []byte) (docs []document, err error) {
	d := newJSONDecoder(text)
	line, start := 1, 0
	for {
		next := len(text) - len(bytes.TrimLeft(text[d.InputOffset():], " \t\n"))
		if next == len(text) {
			return docs, nil
		}
		if len(docs) == maxObjects {
			return nil, errTooManyObjects
		}
		line += lineBreaks(text[start:next])
		start = next

		if _, err := skipValue(d); err != nil {
			return nil, locateJSONError(text, d.InputOffset(), err)
		}
		docs = append(docs, document{line, text[start:d.InputOffset()]})
	}
}

// locateJSONError adds the line to an error that has stopped a decoder at an offset.
func locateJSONError(text []byte, offset int64, err error) error {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		offset = syntax.ByteOffset
		err = fmt.Errorf("invalid JSON: %w", syntax.Err)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("%w; the file may be truncated", err)
	}
	return fmt.Errorf("line %d: %w", 1+lineBreaks(text[:offset]), err)
}

func lineBreaks(text []byte) int { return bytes.Count(text, []byte("\n")) }

// rawJSON is like json.RawMessage, but refers to the input of json.Unmarshal instead of copying it.
type rawJSON []byte

func (r *rawJSON) UnmarshalJSON(b []byte) error {
	*r = b
	return nil
}

// newJSONDecoder returns a decoder that does not copy text. It leaves duplicate keys to
// unmarshalStrict, whose errors name the object.
func newJSONDecoder(text []byte) *jsontext.Decoder {
	return jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// skipValue reads a top-level value, and returns the number of values inside it. An empty object or
// array counts as if it contained one value.
func skipValue(d *jsontext.Decoder) (values int, err error) {
	for {
		_, tokens := d.StackIndex(d.StackDepth())
		offset := d.InputOffset()
		token, err := d.ReadToken()
		if err != nil {
			return 0, err
		}

		switch kind := token.Kind(); {
		case d.StackDepth() > maxDepth:
			return 0, errTooDeep
		case kind == '"' && d.InputOffset()-offset > maxObjectSize:
			return 0, fmt.Errorf("too large: a string is longer than %d MiB", maxObjectSize>>20)
		case kind == '}':
			values += max(1, int(tokens/2)) // names are tokens too
		case kind == ']':
			values += max(1, int(tokens))
		}

		if d.StackDepth() == 0 {
			return values, nil
		}
	}
}

// countValues returns the number of values in an object of a document.
func countValues(object []byte) int {
	values, err := skipValue(newJSONDecoder(object))
	if err != nil {
		return math.MaxInt // a string from YAML is too long; all else was checked with the document
	}
	return values
}

func yamlDocuments(text []byte) (docs []document, err error) {
	if err := checkYAML(text); err != nil {
		return nil, err
	}
	var e yamlEncoder
	for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		if err := d.Decode(&doc); err == io.EOF {
			return docs, nil
		} else if err != nil {
			return nil, fmt.Errorf("neither JSON nor YAML: %w", yamlerror.Reword(err))
		}
		start, root := len(e.out), doc.Content[0]
		if root.ShortTag() == "!!null" {
			continue
		}
		if err := e.encode(root, 1); err != nil {
			return nil, err
		}
		docs = append(docs, document{root.Line, bytes.Clone(e.out[start:])})
	}
}

// checkYAML applies the limits that have to hold before the parser runs.
func checkYAML(text []byte) error {
	if len(text) > maxYAML {
		return fmt.Errorf("too large: the limit for YAML is %d MiB; use JSON", maxYAML>>20)
	}
	entries, number := 0, 0
	for line := range bytes.Lines(text) {
		// The parser refuses these characters too, but without naming their line.
		number++
		if !utf8.Valid(line) {
			return fmt.Errorf("line %d is not valid UTF-8; save the file as UTF-8", number)
		}
		if bytes.ContainsFunc(line, isControl) {
			return fmt.Errorf("line %d contains a control character", number)
		}

		for i, c := range line {
			switch c {
			case ',', ':', '[', '{', '?':
				entries++
			case '-':
				if i+1 == len(line) || line[i+1] <= ' ' || line[i+1] >= utf8.RuneSelf { // also Unicode line breaks
					entries++
				}
			}
		}
	}
	if entries > maxYAMLEntries {
		return fmt.Errorf("too large: the limit for YAML is %d keys and list items; use JSON", maxYAMLEntries)
	}
	return nil
}

func isControl(r rune) bool {
	return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n\u0085", r)
}

// A yamlEncoder converts the documents of one file to JSON, with a common budget for expanding
// their aliases.
//
// Package sigs.k8s.io/yaml cannot replace it. That package expands 104 kB of aliases to 51 MB, and
// its strict mode refuses a key that overrides a merged key.
type yamlEncoder struct {
	out    []byte
	values int
}

func (e *yamlEncoder) spend(n *yaml.Node, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("line %d: %w", n.Line, errTooDeep)
	}
	// The factor leaves room for the quotes and escapes of JSON.
	if e.values++; e.values > maxYAMLValues || len(e.out) > 2*maxYAML {
		return fmt.Errorf("line %d: too large after expanding YAML aliases", n.Line)
	}
	return nil
}

func (e *yamlEncoder) encode(n *yaml.Node, depth int) error {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if err := e.spend(n, depth); err != nil {
		return err
	}
	switch n.Kind {
	case yaml.MappingNode:
		e.out = append(e.out, '{')
		if err := e.fields(n, map[string]bool{}, depth); err != nil {
			return err
		}
		e.out = append(e.out, '}')
	case yaml.SequenceNode:
		e.out = append(e.out, '[')
		for i, item := range n.Content {
			if i > 0 {
				e.out = append(e.out, ',')
			}
			if err := e.encode(item, depth+1); err != nil {
				return err
			}
		}
		e.out = append(e.out, ']')
	default:
		return e.scalar(n)
	}
	return nil
}

func (e *yamlEncoder) scalar(n *yaml.Node) (err error) {
	var value any = n.Value
	switch tag := n.ShortTag(); tag {
	case "!!null", "!!bool", "!!int", "!!float":
		err = n.Decode(&value)
	case "!!str", "!!timestamp":
	default:
		err = fmt.Errorf("unsupported YAML tag %.40q", tag)
	}
	var text []byte
	if err == nil {
		text, err = json.Marshal(value)
	}
	if err != nil {
		return fmt.Errorf("line %d: %w", n.Line, err)
	}
	e.out = append(e.out, text...)
	return nil
}

// fields encodes the fields of a mapping that are not yet in written, and then the fields that it
// inherits through the merge key "<<".
func (e *yamlEncoder) fields(n *yaml.Node, written map[string]bool, depth int) error {
	var merged []*yaml.Node
	own := map[string]bool{}
	for i := 0; i < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		if err := e.spend(key, depth); err != nil {
			return err
		}
		switch {
		case key.Kind != yaml.ScalarNode || len(key.Value) > maxKey:
			return fmt.Errorf("line %d: a key must be a string of at most %d bytes", key.Line, maxKey)
		case own[key.Value]:
			return fmt.Errorf(`line %d: duplicate key %q; objects must be separated by a line "---"`, key.Line, key.Value)
		case key.ShortTag() == "!!merge" && value.Kind == yaml.SequenceNode:
			merged = value.Content
		case key.ShortTag() == "!!merge":
			merged = []*yaml.Node{value}
		case !written[key.Value]:
			if len(written) > 0 {
				e.out = append(e.out, ',')
			}
			written[key.Value] = true
			name, _ := json.Marshal(key.Value) // cannot fail for a string
			e.out = append(append(e.out, name...), ':')
			if err := e.encode(value, depth+1); err != nil {
				return err
			}
		}
		own[key.Value] = true
	}
	for _, m := range merged {
		if m.Kind == yaml.AliasNode {
			m = m.Alias
		}
		if m.Kind != yaml.MappingNode {
			return fmt.Errorf(`line %d: "<<" must refer to a mapping`, m.Line)
		}
		if err := e.spend(m, depth+1); err != nil {
			return err
		}
		if err := e.fields(m, written, depth+1); err != nil {
			return err
		}
	}
	return nil
}
