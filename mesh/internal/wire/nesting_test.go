package wire

import (
	"bytes"
	"encoding/gob"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestNestingIsLimited sends gob streams whose types are nested 100 levels deep.
func TestNestingIsLimited(t *testing.T) {
	nested := reflect.TypeFor[int]()
	for range 100 {
		nested = reflect.SliceOf(nested)
	}
	for _, typ := range []reflect.Type{nested, reflect.MapOf(reflect.TypeFor[string](), nested)} {
		var stream bytes.Buffer
		require.NoError(t, gob.NewEncoder(&stream).EncodeValue(reflect.Zero(typ)))
		_, _, err := DecodeUpdate(stream.Bytes(), nothingKnown)
		require.ErrorIs(t, err, errDefinitions)
		_, err = decodeFeatures(stream.Bytes())
		require.ErrorIs(t, err, errDefinitions)
	}
}
