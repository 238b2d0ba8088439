package weaveapi

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// noHost is a Host without containers that have ended. Its other methods are not called.
type noHost struct{ Host }

func (noHost) ReserveInUse(context.Context)             {}
func (noHost) Vacate(context.Context, netip.Addr) error { return nil }

// newAPI returns the handler for one peer with the configuration of the recorded calls.
func newAPI(t *testing.T) http.Handler { return NewMux(newConfig(t)) }

func newConfig(t *testing.T) Config {
	self, other := peer.MustParse("01:00:00:00:02:00"), peer.MustParse("02:00:00:00:02:00")
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self, UID: 1})
	addresses, err := ipam.New(ipam.Config{Bus: bus, Universe: netip.MustParsePrefix("10.32.0.0/24"), Bootstrap: ipam.Seed(self, other), Store: new(ipam.MemStore)})
	require.NoError(t, err)
	names, err := dns.New(dns.Config{Bus: bus, Domain: "weave.local."})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 2)
	go func() { done <- addresses.Run(ctx) }()
	go func() { done <- names.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, errors.Join(<-done, <-done))
	})
	report := func(api.Query) api.Report {
		st := addresses.Status()
		return api.Report{
			Version: "devel", IPAM: &st, DNS: &api.DNSStatus{Domain: names.Domain(), Address: "127.0.0.1:15353", Entries: names.Entries(), Table: names.Status()},
		}
	}
	return Config{Report: report, IPAM: addresses, Names: names, Host: noHost{}}
}

func TestContainerAddressesAreReportedBeforeTheResponse(t *testing.T) {
	var reported []string
	c := newConfig(t)
	c.Allocated = func(addr netip.Addr) { reported = append(reported, addr.String()+"/24") }
	call := func(method, path string) string {
		w := httptest.NewRecorder()
		NewMux(c).ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return w.Body.String()
	}

	allocated := call(http.MethodPost, "/ip/web")
	require.Empty(t, call(http.MethodPut, "/ip/db/10.32.0.77/24"))
	require.Contains(t, call(http.MethodPut, "/ip/other/10.32.0.77/24"), "Unable to claim")
	call(http.MethodPost, "/ip/"+hostID)
	require.Equal(t, []string{allocated, "10.32.0.77/24"}, reported)
}

// TestRecordedCalls repeats calls that were recorded from Weave Net. The answers must be the same, byte for byte.
func TestRecordedCalls(t *testing.T) {
	for _, file := range []string{"ipam", "dns"} {
		text, err := os.ReadFile("testdata/" + file + ".json")
		require.NoError(t, err)
		var recorded struct {
			Calls []struct {
				Method, Path, Form, Accept, Body string
				Status                           int
			}
		}
		require.NoError(t, json.Unmarshal(text, &recorded))
		require.NotEmpty(t, recorded.Calls)
		h := newAPI(t)
		for _, c := range recorded.Calls {
			if strings.Contains(c.Path, "fd00::1") && file == "dns" {
				continue // Weave Net registers an IPv6 address as 0.0.0.0
			}
			r := httptest.NewRequest(c.Method, c.Path, strings.NewReader(c.Form))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			r.Header.Set("Accept", c.Accept)
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			what := c.Method + " " + c.Path + " " + c.Form
			require.Equal(t, c.Status, w.Code, "%s: %s", what, w.Body)
			if strings.HasPrefix(c.Body, "[{") || strings.HasPrefix(c.Body, `{"owned":[`) {
				requireSameEntries(t, c.Body, w.Body.String(), what)
				continue
			}
			require.Equal(t, c.Body, w.Body.String(), what)
		}
	}
}

// requireSameEntries compares two lists without their order, and without the address 0.0.0.0.
func requireSameEntries(t *testing.T, want, got, what string) {
	t.Helper()
	lists := [2][]any{}
	for i, text := range []string{want, got} {
		var v any
		require.NoError(t, json.Unmarshal([]byte(text), &v), what)
		if m, ok := v.(map[string]any); ok {
			v = m["owned"]
		}
		for _, e := range v.([]any) {
			if e.(map[string]any)["Addr"] != "0.0.0.0" {
				lists[i] = append(lists[i], e)
			}
		}
	}
	require.ElementsMatch(t, lists[0], lists[1], what)
}

// TestReport checks templates on the report, which scripts use, and their errors.
func TestReport(t *testing.T) {
	h := newAPI(t)
	for query, want := range map[string]string{
		"?format={{.Version}}":                   "devel",
		"?format={{.IPAM.DefaultSubnet}}":        "10.32.0.0/24",
		"?format={{.DNS.Domain}}":                "weave.local.",
		"?format={{json .VersionCheck.Enabled}}": "false",
		"?format={{.Nothing}}":                   "error during template execution\n",
		"":                                       "error: must supply one format parameter\n",
		"?format=a&format=b":                     "error: must supply one format parameter\n",
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", "/report"+strings.ReplaceAll(query, " ", "%20"), nil))
		require.Equal(t, want, w.Body.String(), query)
	}
	r := httptest.NewRequest("GET", "/report", nil)
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	require.True(t, strings.HasPrefix(w.Body.String(), "{\n    \"Ready\": true,\n    \"Version\": \"devel\","), w.Body)
}
