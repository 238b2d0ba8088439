package status

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

const hostile = "\x1b[2J\u202e\xff\r\nFORGED"

// fill sets every string in v to hostile text and gives every slice, map and pointer one element,
// so that the test also covers fields that are added to the report later.
func fill(v reflect.Value) {
	if !v.CanSet() {
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(hostile)
	case reflect.Uint64:
		v.SetUint(1)
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key)
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	}
}

func TestUntrustedTextIsEscaped(t *testing.T) {
	var r api.Report
	fill(reflect.ValueOf(&r).Elem())
	r.Router.Name, r.Router.Targets[0].State = 2, "waiting" // all other names are 1
	r.Router.Connections[0].Link.Overlay = "sleeve"
	metrics := httptest.NewRecorder()
	MetricsHandler(func(api.Query) api.Report { return r }).ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	require.Equal(t, http.StatusOK, metrics.Code, metrics.Body.String())

	outputs := map[string]string{
		"summary": Summary(r), "weave summary": WeaveNetSummary(r, []string{hostile}),
		"problems": strings.Join(Problems(r), "\n"), "metrics": metrics.Body.String(),
	}
	for name, render := range Parts {
		outputs[name] = render.Text(r)
		outputs["weave "+name], _, _ = WeaveNetPart(r, name)
	}
	for name, text := range outputs {
		require.Contains(t, text, `\x1b[2J`, name)
		for _, raw := range []string{"\x1b", "\u202e", "\xff", "\r", "\nFORGED"} {
			require.NotContains(t, text, raw, name)
		}
	}
}
