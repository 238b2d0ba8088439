package addon

import (
	"archive/tar"
	"compress/gzip"
	_ "embed"
	"encoding/json"
	"errors"
	"io"
	"regexp"
	"slices"

	"sigs.k8s.io/yaml"
)

// chartTemplate renders the objects of the manifest, and adds the objects that only Helm installs.
//
//go:embed chart.yaml
var chartTemplate []byte

// chartIcon is a triangle. As a data URL, it needs no web server.
const chartIcon = "data:image/svg+xml,%3Csvg%20xmlns='http://www.w3.org/2000/svg'%20viewBox='0%200%2024%2024'%3E" +
	"%3Cpath%20d='M12%204L4%2019h16z'%20fill='none'%20stroke='teal'%20stroke-width='2'%20stroke-linejoin='round'/%3E%3C/svg%3E"

var semanticVersion = regexp.MustCompile(`^v?(\d+\.\d+\.\d+([-+][\w.+-]+)?)$`)

// WriteChart writes a Helm chart as a gzipped tar archive. The chart renders the same objects as
// [Manifest.Write], and m provides its default values. If version is not a semantic version, the
// chart's version is 0.0.0. The chart refuses to render unless its values set a password or
// --min-security none.
func (m Manifest) WriteChart(w io.Writer, version string) error {
	chart := map[string]any{
		"apiVersion": "v2", "name": "weaver", "version": "0.0.0", "appVersion": version,
		"description": "Pod network and network policies for Kubernetes", "icon": chartIcon,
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

	refusal := noPassword("--set passwordSecret=weave-passwd", "--set 'args={--min-security=none}'")

	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, f := range []struct {
		name string
		text []byte
	}{
		{"Chart.yaml", chartText}, {"values.schema.json", schema},
		{"values.yaml", slices.Concat(values, []byte("\n"), chartValues)},
		{"defaults.yaml", chartValues}, // templates cannot read values.yaml
		{"no-password.txt", []byte(refusal.Error())},
		{"literal-password.txt", []byte(ErrLiteralPassword.Error())},
		{"templates/_manifest.tpl", []byte(moreLabels + `{{define "weaver.manifest"}}` + manifest + "{{end}}\n")},
		{"templates/weaver.yaml", chartTemplate},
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
	texts, objects := object{"type": "object", "additionalProperties": text}, object{"type": "array", "items": object{"type": "object"}}
	// The DaemonSet selects its pods by the label "name".
	labels := object{"type": "object", "additionalProperties": text, "properties": object{"name": false}}
	return closed(object{
		"labels": labels, "podLabels": labels, "annotations": texts, "podAnnotations": texts,
		"nodeSelector": texts, "tolerations": objects, "imagePullSecrets": objects, "priorityClassName": text,
		"resources": closed(object{"requests": object{"type": "object"}, "limits": object{"type": "object"}}),
		"updateStrategy": closed(object{
			"type":          object{"enum": []string{"RollingUpdate", "OnDelete"}},
			"rollingUpdate": closed(object{"maxUnavailable": object{"type": []string{"integer", "string"}}}),
		}),
		"podMonitor": closed(object{"enabled": object{"type": "boolean"}, "interval": text, "labels": texts}),
		"image":      text, "passwordSecret": text, "args": object{"type": "array", "items": text}, "env": closed(env),
		"cniBinDir": dir, "cniConfDir": dir,
		// For a subchart, Helm adds "global", and "enabled" is the usual condition of the dependency.
		"global": object{}, "enabled": object{"type": "boolean"},
	})
}
