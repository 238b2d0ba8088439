package accesskey

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestResembles(t *testing.T) {
	for key := range strings.FieldsSeq(`allowTo allow-to allow_to ALLOW_FROM --allow-to allow–to allowedFrom allowEgress WEAVE_ALLOWTO
		WEAVER_ALLOW_TO WEAVE_ALLOW overweave/allow-to io.overweave.allow-from works.weave.allow-to overweave.allow-anything`) {
		require.True(t, Resembles(key), key)
	}
	for key := range strings.FieldsSeq(`allow allowed allowIP allowTCP allowlist allowRoot to IgnoreUnknown K8S_POD_NAME WEAVE_NAME
		overweave.service example.com/allow-from traefik.allowTo weave.works/allow-reboot`) {
		require.False(t, Resembles(key), key)
	}
}

func TestEveryTypingErrorResembles(t *testing.T) {
	for _, key := range []string{"allowTo", "allow_from", "WEAVE_ALLOW_TO", "overweave.allow-from"} {
		for i := range len(key) {
			typed := []string{key[:i] + key[i+1:], key[:i] + "x" + key[i:], key[:i] + "x" + key[i+1:]}
			if i > 0 {
				typed = append(typed, key[:i-1]+key[i:i+1]+key[i-1:i]+key[i+1:])
			}
			for _, text := range typed {
				require.True(t, Resembles(text), text)
			}
		}
	}
}

func FuzzResembles(f *testing.F) {
	f.Add("overweave.allow-to")
	f.Fuzz(func(t *testing.T, key string) {
		require.Equal(t, Resembles(key), Resembles(" "+key+"_"))
		require.Equal(t, SuggestsRestriction(key), SuggestsRestriction(" "+key+"_"))
	})
}
