// Package backupfile reads and writes the YAML files of "weaver export" and "weaver apply".
//
// The keys are the JSON keys of package backup, and a key is required unless JSON may omit it. In
// particular, each workload states both of its access lists, with the word "any" for no list. A
// line that was lost or a file that was cut short therefore never opens a workload.
package backupfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/examples/weaver/internal/yamlerror"
	"github.com/overweave/overweave/fastdp/node/backup"
)

const (
	// MaxSize is the size limit of a file in bytes. It leaves room for about 20,000 workloads.
	MaxSize = 8 << 20

	// maxSeparators bounds the number of values, each of which costs the YAML parser about 200
	// bytes. A typical workload has 30 separators.
	maxSeparators = 1 << 20
)

// A File is a backup that has passed [backup.Cluster.Check].
type File struct {
	Cluster backup.Cluster
	lines   map[string]int // by path, as in backup.FieldError
}

// Parse parses and checks UTF-8 text, as package textfile returns it. An error names the line.
func Parse(text []byte) (*File, error) {
	if err := checkText(text); err != nil {
		return nil, err
	}
	root, err := parseDocument(text)
	if err != nil {
		return nil, err
	}
	if err := checkVersion(root); err != nil {
		return nil, err
	}

	f := &File{lines: map[string]int{"": root.Line}}
	if err := f.decode(root, "", reflect.ValueOf(&f.Cluster).Elem()); err != nil {
		return nil, err
	}
	if invalid, ok := errors.AsType[*backup.FieldError](f.Cluster.Check()); ok {
		return nil, f.Locate(invalid)
	}
	return f, nil
}

// Locate returns an error that names the line of an invalid field.
func (f *File) Locate(invalid *backup.FieldError) error {
	// The file may have omitted the field, and then the enclosing value has to do.
	path := invalid.Path
	for path != "" && f.lines[path] == 0 {
		path = path[:max(0, strings.LastIndexAny(path, ".["))]
	}
	return errorAt(f.lines[path], "%s", invalid.Reason)
}

func errorAt(line int, format string, args ...any) error {
	const maxLength = 400 // the message may quote a value of any size
	return fmt.Errorf("line %d: %.*s", line, maxLength, fmt.Sprintf(format, args...))
}

// checkText refuses text that would take the YAML parser too long, and the characters that it
// refuses without naming their line.
func checkText(text []byte) error {
	separators := bytes.Count(text, []byte("- "))
	for _, c := range []byte("\n\r,[{?") {
		separators += bytes.Count(text, []byte{c})
	}
	if len(text) > MaxSize || separators > maxSeparators {
		return fmt.Errorf("too large: the limits are %d MiB and a million values; split the hosts among several files", MaxSize>>20)
	}

	isControl := func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n", r) }
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if !utf8.Valid(line) || bytes.ContainsFunc(line, isControl) {
			return errorAt(number, "invalid character; save the file as UTF-8 text")
		}
	}
	return nil
}

// parseDocument returns the only YAML document in text that is not empty.
func parseDocument(text []byte) (root *yaml.Node, err error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		switch {
		case err == io.EOF && root == nil:
			return nil, errors.New("the file is empty")
		case err == io.EOF:
			return root, nil
		case err != nil:
			return nil, fmt.Errorf("%w; check the indentation, the brackets and the quotes", yamlerror.Reword(err))
		case isNull(document.Content[0]):
		case root != nil:
			return nil, errorAt(document.Line, "a second YAML document; a file holds one backup")
		default:
			root = document.Content[0]
		}
	}
}

// checkVersion refuses a later format before its unknown keys cause a misleading error.
func checkVersion(root *yaml.Node) error {
	for key, value := range pairs(root) {
		if key.Value == "version" && value.Value != fmt.Sprint(backup.Version) {
			return errorAt(key.Line, "unknown format version %q; this release reads version %d", value.Value, backup.Version)
		}
	}
	return nil
}

// keyOf returns the key of a struct field, and whether a file must have the key.
func keyOf(field reflect.StructField) (key string, required bool) {
	key, _, omitted := strings.Cut(field.Tag.Get("json"), ",")
	return key, !omitted
}
