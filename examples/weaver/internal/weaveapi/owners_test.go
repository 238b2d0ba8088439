package weaveapi

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAddressesOfOneOwner(t *testing.T) {
	handler := newAPI(t)
	call := func(method, path string) string {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		require.Less(t, w.Code, http.StatusMultipleChoices, w.Body.String())
		return w.Body.String()
	}
	call(http.MethodPut, "/ip/web/192.168.7.1/24")
	call(http.MethodPut, "/ip/db/192.168.7.2/24")

	require.JSONEq(t, `{"owned":[{"containerid":"web","addrs":["192.168.7.1/24"]}]}`, call(http.MethodGet, "/ip?owner=web"))
	require.JSONEq(t, `{"owned":null}`, call(http.MethodGet, "/ip?owner=other"))
	require.Contains(t, call(http.MethodGet, "/ip"), `"db"`)
}
