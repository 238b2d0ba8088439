// Package testvec gives the mesh's tests access to test vectors that were recorded from Weave Net 2.8.
package testvec

import (
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"strings"
	"testing"
)

//go:embed testdata/mesh.json
var data []byte

// A Vector is one recorded case.
type Vector struct {
	ID       string
	Inputs   json.RawMessage
	Expected json.RawMessage
}

// All returns the vectors whose ID starts with prefix, and fails the test if there are none.
func All(t testing.TB, prefix string) (found []Vector) {
	t.Helper()
	var file struct{ Vectors []Vector }
	decode(t, data, &file)
	for _, v := range file.Vectors {
		if strings.HasPrefix(v.ID, prefix) {
			found = append(found, v)
		}
	}
	if len(found) == 0 {
		t.Fatalf("no vector starts with %q", prefix)
	}
	return found
}

// Load decodes the vector with the given ID. inputs may be nil.
func Load(t testing.TB, id string, inputs, expected any) {
	t.Helper()
	v := All(t, id)[0]
	if v.ID != id {
		t.Fatalf("found vector %q, want %q", v.ID, id)
	}
	if inputs != nil {
		decode(t, v.Inputs, inputs)
	}
	decode(t, v.Expected, expected)
}

func decode(t testing.TB, b []byte, v any) {
	t.Helper()
	if err := json.Unmarshal(b, v); err != nil {
		t.Fatal(err)
	}
}

// Hex is a byte string that is written as hexadecimal text in JSON.
type Hex []byte

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *Hex) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}
