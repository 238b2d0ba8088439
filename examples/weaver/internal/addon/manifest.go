package addon

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"text/template"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"
)

// manifest is a template that both this package and Helm execute, so it may use only the functions
// that both provide.
//
//go:embed manifest.yaml
var manifest string

// moreLabels defines the template with which the manifest continues a list of labels.
const moreLabels = `{{- define "weaver.more"}}{{range $key, $value := .}}, {{toJson $key}}: {{toJson $value}}{{end}}{{end -}}`

// chartValues are the defaults of the settings that only the Helm chart can change.
//
//go:embed values.yaml
var chartValues []byte

// ErrNoPassword is the refusal to render a manifest that has no password and does not ask for an open network.
var ErrNoPassword = noPassword("--password-secret weave-passwd", "-- --min-security none")

// ErrLiteralPassword is the refusal to render a manifest that contains the password itself.
var ErrLiteralPassword = errors.New("everybody who may read the add-on's pods would learn the password; " +
	"store it in a Secret, and name that Secret with --password-secret, or with passwordSecret in Helm")

// noPassword words [ErrNoPassword]. The arguments are the options that name the Secret and that admit
// peers without a password, which differ between the command and the chart.
func noPassword(secret, open string) error {
	return fmt.Errorf("no password is set, so any host or pod could join the network; pass %[1]s, or pass %[2]s to accept that; "+
		"a cluster that is running without a password needs two rollouts, the first with both options and the second with only %[1]s; "+
		`create the Secret with: kubectl create secret generic -n kube-system weave-passwd --from-literal=weave-passwd="$(head -c 24 /dev/urandom | base64)"`,
		secret, open)
}

// Manifest holds the settings for the manifest that installs the add-on.
type Manifest struct {
	Image  string
	Secret string // name of the password's Secret and of its key; may be empty
	Args   []string
	Env    []Variable
	// CNIBinDir and CNIConfDir are the directories in which the nodes' container runtime looks for
	// CNI plugins and their configuration. The defaults are /opt/cni/bin and /etc/cni/net.d.
	CNIBinDir, CNIConfDir string
}

// Variable is a variable of the container's environment.
type Variable struct{ Name, Value string }

// variables maps the variables that a manifest may set to a pattern for their values. Most values
// become flags of the daemon, and are checked as flags.
var variables = func() map[string]string {
	m := map[string]string{"EXPECT_NPC": "0|1", "NO_MASQ_LOCAL": "0|1", "HAIRPIN_MODE": "true|false", "WEAVE_EXPOSE_IP": `[0-9.]+/[0-9]+`}
	for name := range strings.FieldsSeq(`
		IPALLOC_RANGE IPALLOC_INIT KUBE_PEERS CONN_LIMIT DB_PREFIX EXTRA_ARGS HOST_ROOT WEAVE_PASSWORD WEAVE_MTU
		WEAVE_NO_FASTDP WEAVE_HTTP_ADDR WEAVE_METRICS_ADDR WEAVE_STATUS_ADDR WEAVE_DEBUG IPTABLES_BACKEND CHECKPOINT_DISABLE
		KUBERNETES_SERVICE_HOST KUBERNETES_SERVICE_PORT HTTP_PROXY HTTPS_PROXY NO_PROXY TZ GODEBUG GOGC GOMAXPROCS GOMEMLIMIT`) {
		m[name] = ""
	}
	return m
}()

// Validate returns an error for every unknown variable and invalid value. It does not check the
// daemon's flags, nor the variables that become flags.
func (m Manifest) Validate() error {
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !regexp.MustCompile(`^[\w][\w.:/@+\[\]()-]*$`).MatchString(m.Image) {
		fail("invalid image name %q", m.Image)
	}
	if m.Secret != "" && len(validation.IsDNS1123Subdomain(m.Secret)) > 0 {
		fail("invalid Secret name %q: want lower-case letters, digits, hyphens and dots", m.Secret)
	}
	for _, dir := range []string{m.CNIBinDir, m.CNIConfDir} {
		if dir != "" && !path.IsAbs(dir) {
			fail("CNI directory %q is not an absolute path", dir)
		}
	}
	seen := map[string]bool{"WEAVE_PASSWORD": m.Secret != ""}
	for _, v := range m.Env {
		switch pattern, known := variables[v.Name]; {
		case !known:
			fail("unknown variable %q (valid: %s)", v.Name, strings.Join(slices.Sorted(maps.Keys(variables)), ", "))
		case seen[v.Name]:
			fail("variable %s is set twice", v.Name)
		case pattern != "" && !regexp.MustCompile("^("+pattern+")$").MatchString(v.Value):
			fail("variable %s: invalid value %q (valid: %s)", v.Name, v.Value, pattern)
		}
		seen[v.Name] = true
	}
	return errors.Join(errs...)
}

// values returns the settings of m as data for the template, and as default values of the Helm chart.
func (m Manifest) values() map[string]any {
	env := map[string]string{}
	for _, v := range m.Env {
		env[v.Name] = v.Value
	}
	return map[string]any{
		"image": m.Image, "passwordSecret": m.Secret, "args": append([]string{}, m.Args...), "env": env,
		"cniBinDir": cmp.Or(m.CNIBinDir, "/"+pluginDir), "cniConfDir": cmp.Or(m.CNIConfDir, "/"+configDir),
	}
}

// Write writes the manifest. All values are written as JSON, which is valid in YAML.
func (m Manifest) Write(w io.Writer) error {
	functions := template.FuncMap{"toString": fmt.Sprint, "toJson": func(v any) (string, error) {
		text, err := json.Marshal(v)
		return string(text), err
	}}
	values := m.values()
	if err := yaml.Unmarshal(chartValues, &values); err != nil {
		return err
	}
	return template.Must(template.New("manifest").Funcs(functions).Parse(moreLabels+manifest)).Execute(w, values)
}
