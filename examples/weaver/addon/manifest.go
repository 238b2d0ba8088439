package addon

import (
	_ "embed"
	"encoding/json"
	"io"
	"text/template"
)

//go:embed manifest.yaml
var manifest string

// Manifest holds the settings for the manifest that installs the add-on.
type Manifest struct {
	Image  string
	Secret string // name of the password's Secret and of its key; empty disables encryption
	Args   []string
	Env    []Variable
}

// Variable is a variable of the container's environment.
type Variable struct{ Name, Value string }

// Write writes the manifest. All values are written as JSON, which is valid in YAML.
func (m Manifest) Write(w io.Writer) error {
	if m.Args == nil {
		m.Args = []string{}
	}
	functions := template.FuncMap{"json": func(v any) (string, error) {
		text, err := json.Marshal(v)
		return string(text), err
	}}
	return template.Must(template.New("manifest").Funcs(functions).Parse(manifest)).Execute(w, m)
}
