package addon

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"regexp"

	"sigs.k8s.io/yaml"
)

var semanticVersion = regexp.MustCompile(`^v?(\d+\.\d+\.\d+([-+][\w.+-]+)?)$`)

// WriteChart writes a Helm chart as a gzipped tar archive. The chart renders the same objects as
// [Manifest.Write], and m provides its default values. If version is not a semantic version, the
// chart's version is 0.0.0.
func (m Manifest) WriteChart(w io.Writer, version string) error {
	chart := map[string]any{
		"apiVersion": "v2", "name": "weaver", "version": "0.0.0", "appVersion": version,
		"description": "Pod network and network policies for Kubernetes",
	}
	if match := semanticVersion.FindStringSubmatch(version); match != nil {
		chart["version"] = match[1]
	}
	chartText, errChart := yaml.Marshal(chart)
	values, errValues := yaml.Marshal(m.values())
	schema, errSchema := json.MarshalIndent(valuesSchema(), "", "  ")
	if err := errors.Join(errChart, errValues, errSchema); err != nil {
		return err
	}
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, f := range []struct {
		name string
		text []byte
	}{
		{"Chart.yaml", chartText}, {"values.yaml", values}, {"values.schema.json", schema},
		{"templates/weaver.yaml", []byte("{{- with .Values }}\n" + manifest + "{{- end }}\n")},
	} {
		if err := archive.WriteHeader(&tar.Header{Name: "weaver/" + f.name, Mode: 0o644, Size: int64(len(f.text))}); err != nil {
			return err
		}
		if _, err := archive.Write(f.text); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}

// valuesSchema returns the JSON schema with which Helm refuses unknown values and variables.
func valuesSchema() any {
	type object = map[string]any
	closed := func(properties object) object {
		return object{"type": "object", "additionalProperties": false, "properties": properties}
	}
	env := object{}
	for name, pattern := range variables {
		// "--set" converts numbers and booleans. Helm prints larger numbers from a values file as
		// 1e+06, so they have to be quoted.
		value := object{"type": []string{"string", "integer", "boolean"}, "maximum": 999_999}
		if name == "WEAVE_NO_FASTDP" { // any value disables the datapath, even "false"
			value["not"] = object{"enum": []any{false, "false", 0, "0"}}
		}
		switch pattern {
		case "":
		case "0|1":
			value = object{"enum": []any{0, 1, "0", "1"}}
		default:
			value["pattern"] = "^(" + pattern + ")$"
		}
		env[name] = value
	}
	text, dir := object{"type": "string"}, object{"type": "string", "pattern": "^/"}
	return closed(object{
		"image": text, "passwordSecret": text, "args": object{"type": "array", "items": text}, "env": closed(env),
		"cniBinDir": dir, "cniConfDir": dir, "global": object{}, // Helm adds "global" when the chart is a dependency
	})
}
