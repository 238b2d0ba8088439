package kube_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const pods = `kind: Pod
metadata: {name: db, labels: {app: db}}
status: {podIP: 10.32.0.2}
---
kind: Pod
metadata: {name: other, namespace: default}
status: {podIP: 10.32.0.3}
`

const manifest = pods + `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
  - ports:
    - port: 5432
    from:
    - podSelector: {matchLabels: {app: web}}
`

func edit(old, new string) string { return strings.Replace(manifest, old, new, 1) }

func TestAcceptedManifestsIsolate(t *testing.T) {
	for name, text := range map[string]string{
		"no namespace":     manifest,
		"no final newline": strings.TrimSpace(manifest),
		"empty documents":  "---\n# note\n---\n" + manifest + "---\n",
		"service":          manifest + "---\n{apiVersion: v1, kind: Service, metadata: {name: db}}\n",
		"newer pod field":  edit("status: {", "status: {futureField: 1, "),
		"policy status":    manifest + "status: {}\n",
		"merge key":        strings.Replace(edit("podSelector: {matchLabels: {app: db}}", "podSelector: &s {matchLabels: {app: db}}"), "{matchLabels: {app: web}}", "{<<: *s, matchLabels: {app: web}}", 1),
		"misspelled type":  manifest + "  policyTypes: [Ingres]\n",
		"JSON stream": `{"kind":"Pod","metadata":{"name":"db"},"status":{"podIP":"10.32.0.2"}}
			{"kind":"Pod","metadata":{"name":"other","annotations":{"a":"\"}"}},"status":{"podIP":"10.32.0.3"}}
			{"kind":"NetworkPolicy","metadata":{"name":"db"},"spec":{}}`,
	} {
		s, _, err := kube.Read(strings.NewReader(text))
		require.NoError(t, err, name)
		c, err := s.ParseConnection("default/other", "default/db:5432")
		require.NoError(t, err, name)
		require.Equal(t, policy.Deny, policy.Decide(s, c).Verdict, name)
	}
}

func TestPartlyUnderstoodInputIsRejected(t *testing.T) {
	for text, want := range map[string]string{
		edit("from:", "form:"):                       `NetworkPolicy "default/db": unknown field "spec.ingress[0].form"`,
		edit("podSelector", "podselector"):           `unknown field "spec.podselector"`,
		edit("  name: db", "  name: db\n  nmspc: x"): `unknown field "metadata.nmspc"`,
		edit("labels", "lables"):                     `unknown field "metadata.lables"`,
		edit("podIP", "podIp"):                       `unknown field "status.podIp"`,
		edit("kind: NetworkPolicy", "kind: NetPol"):  `document at line 9: unsupported kind "NetPol"`,
		edit("networking.k8s.io", "crd.antrea.io"):   `unsupported apiVersion "crd.antrea.io/v1"`,
		edit("kind: NetworkPolicy\n", ""):            `"kind" is missing`,
		edit("  name: db", "  uid: db"):              "metadata.name is missing",
		edit("space: default", "space: Default"):     "invalid namespace",
		edit("---\n", ""):                            `line 4: duplicate key "kind"`,
		edit("    - port: 5432\n", ""):               "spec.ingress[0].ports has no value",
		edit("name: other", "name: db"):              `Pod "default/db" is defined twice`,
		edit("{app: db}", "{app: 'db '}"):            `metadata.labels: invalid label "app": "db "`,
		edit("10.32.0.2", "10.32.0.2/12"):            "invalid IP address",
		edit("  name: db", "\tname: db"):             "line 12: ",
		"```yaml\n" + manifest:                       "line 1: ",
		edit("name: other", "name: *other"):          "line 6: ",
		manifest + "  egress: []\n":                  "no effect without policyTypes",
		manifest + "# \x1b[0m\n":                     "line 20 contains a control character",
		manifest + "# gr\xfcn\n":                     "line 20 is not valid UTF-8",
		manifest[:strings.Index(manifest, "spec:")]:  "spec is missing",
		manifest[:strings.LastIndex(manifest, " -")]: `line 18: no value after "from:"`,

		`{"kind": "List", "items": [{"kind": "Pod"`:                          "may be truncated",
		`{"kind": "List", "items": [], "items": []}`:                         `duplicate field "items"`,
		"{\"kind\": \"Secret\"}\n\n{\"kind\":\n\"Pod\" 1}":                   "line 4: invalid JSON",
		"{\"kind\":\n\"Secret\"}\n\n{\"kind\": \"Pd\"}":                      `document at line 4: unsupported kind "Pd"`,
		"{\"kind\":\n\"\x1b\"}":                                              `line 2: invalid JSON: invalid character '\x1b'`,
		`{"kind": "List", "item": []}`:                                       `unknown field "item"`,
		`{"kind": "PodList", "metadata": {"continue": "x"}, "items": []}`:    "one page of a longer list",
		`{"kind": "Pod", "metadata": {"name": "a"}, "spec": {}, "spec": {}}`: `duplicate field "spec"`,
	} {
		_, _, err := kube.Read(strings.NewReader(text))
		require.ErrorContains(t, err, want, text)
	}
}

func TestLimitOfValuesInOneObject(t *testing.T) {
	pod := func(values int) string {
		return `{"kind":"Pod","metadata":{"name":"a"},"spec":{"future":[` + strings.Repeat("0,", values-6) + `0]}}`
	}

	_, _, err := kube.Read(strings.NewReader(pod(50_000)))
	require.NoError(t, err)
	_, _, err = kube.Read(strings.NewReader(pod(50_001)))
	require.ErrorContains(t, err, "Pod is too large")
}

func TestExpensiveInputIsRejected(t *testing.T) {
	labtest.Heavy(t)
	laughs, merges := "a0: &a0 [x, x]\n", "a0: &a0 {}\n"
	for i := range 40 {
		laughs += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
		merges += fmt.Sprintf("a%d: &a%[1]d {<<: [*a%d, *a%[2]d]}\n", i+1, i)
	}
	lists := func(n int) string { return strings.Repeat(`{"kind":"List","items":[`, n) + strings.Repeat("]}", n) }
	for name, tt := range map[string]struct{ text, want string }{
		"nested JSON":  {lists(4000), "nested more than 100"},
		"nested lists": {lists(10), "nested more than 3"},
		"nested YAML":  {strings.Repeat("{kind: List, items: [", 4000) + strings.Repeat("]}", 4000), "nested more than 100"},
		"cycle":        {"a: &a [*a]", "nested more than 100"},
		"aliases":      {laughs, "expanding YAML aliases"},
		"merge keys":   {merges, "expanding YAML aliases"},
		"long aliases": {"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a,", 1000) + "]", "expanding YAML aliases"},
		"wide YAML":    {"a: [" + strings.Repeat("x,", 1<<20) + "]", "keys and list items"},
		"long string":  {`{"kind":"Secret","data":"` + strings.Repeat("x", 17<<20) + `"}`, "a string is longer than 6 MiB"},
		"wide object":  {`{"kind":"Pod","spec":{"containers":[` + strings.Repeat("{},", 1<<19) + "{}]}}", "Pod is too large"},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := kube.Read(strings.NewReader(tt.text))
		runtime.ReadMemStats(&after)
		require.ErrorContains(t, err, tt.want, name)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(400<<20), name)
	}
}

// Wherever a watched file is cut, the policy stays in effect and the error is reported.
func TestWatchKeepsPoliciesOfDamagedFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policies.yaml")
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var mu sync.Mutex
		var objects policy.Objects
		var fault error
		go kube.Watch(ctx, file,
			func(o policy.Objects, _ kube.Problems) { mu.Lock(); objects = o; mu.Unlock() },
			func(err error) { mu.Lock(); fault = err; mu.Unlock() })
		settled := func() ([]policy.Policy, error) {
			time.Sleep(2500 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			return objects.Policies, fault
		}
		write := func(text string) ([]policy.Policy, error) {
			require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
			return settled()
		}
		_, err := settled()
		require.ErrorIs(t, err, os.ErrNotExist)
		want, err := write(manifest)
		require.NoError(t, err)
		require.Len(t, want, 1)

		for n := range len(manifest) - 1 {
			if strings.HasPrefix(strings.TrimPrefix(manifest[n:], "\n"), "---") {
				continue // indistinguishable from deleting the last objects
			}
			got, err := write(manifest[:n])
			require.Error(t, err, manifest[:n])
			require.Equal(t, want, got)
		}
		require.NoError(t, os.Remove(file))
		got, err := settled()
		require.ErrorIs(t, err, os.ErrNotExist)
		require.Equal(t, want, got)

		got, err = write(manifest[:strings.Index(manifest, "    from:")] + "---\n")
		require.NoError(t, err)
		require.Empty(t, got[0].Rules[policy.Ingress][0].Peers)
		got, err = write(pods)
		require.NoError(t, err)
		require.Empty(t, got)
	})
}
