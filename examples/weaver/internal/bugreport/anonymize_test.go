package bugreport

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnonymizer(t *testing.T) {
	a := anonymizer{[]byte("key")}
	const mac, v4, v6 = "0a:00:00:00:00:02", "10.1.2.3", "2001:db8::7"
	for _, addr := range []string{mac, v4, v6} {
		other := string(a.replace([]byte(addr)))
		require.NotEqual(t, addr, other)
		for _, text := range []string{"link to @: closed", "@", "from @, @", `{"a":"@"}`} {
			require.Equal(t, strings.ReplaceAll(text, "@", other), string(a.replace([]byte(strings.ReplaceAll(text, "@", addr)))))
		}
	}
	require.Equal(t, string(a.replace([]byte(mac))), string(a.replace([]byte("a:0:0:0:0:2"))), "as in the ID of a bridge")
	for _, text := range []string{"127.0.0.1:6784", "::1", "224.0.0.251", "12:34:56", "version 1.2.3"} {
		require.Equal(t, text, string(a.replace([]byte(text))), text)
	}
	require.Equal(t, mac, string(anonymizer{}.replace([]byte(mac))))
}
