package yamlerror

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"
)

func TestReword(t *testing.T) {
	for text, want := range map[string]string{
		"a: 1\nb: c: d\n":                  "line 2: invalid YAML: mapping values are not allowed in this context",
		"a: 1\npassword: *secret\n":        "line 2: invalid YAML: unknown alias; quote values that start with punctuation",
		"a: 1\npassword: se\xe4cret\n":     "invalid YAML: the file is not UTF-8 text, or contains a control character",
		"a: 1\npassword: \"secret\nb: 2\n": "line 4: invalid YAML: found unexpected end of stream while scanning a quoted scalar that starts on line 2",
	} {
		err := yaml.NewDecoder(strings.NewReader(text)).Decode(new(yaml.Node))
		require.EqualError(t, Reword(err), want)
	}
}
