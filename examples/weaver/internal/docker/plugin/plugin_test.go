package plugin

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// fake is an overlay in memory, with the range 10.32.0.0/12. It has no named networks.
type fake struct {
	Networks // nil, for the methods that only named networks need

	free      netip.Addr
	claimed   map[netip.Addr]bool
	endpoints map[string]Endpoint
	options   map[string]driveropt.Options
}

func newFake() *fake {
	return &fake{
		free:      netip.MustParseAddr("10.40.0.1"),
		claimed:   map[netip.Addr]bool{},
		endpoints: map[string]Endpoint{},
		options:   map[string]driveropt.Options{},
	}
}

func (f *fake) Subnets() (all, standard netip.Prefix, err error) {
	return netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("10.32.0.0/16"), nil
}

func (f *fake) Allocate(context.Context, string, netip.Prefix, netip.Prefix) (netip.Addr, error) {
	defer func() { f.free = f.free.Next() }()
	return f.free, nil
}

func (f *fake) Claim(_ context.Context, addr netip.Prefix) error {
	if f.claimed[addr.Addr()] {
		return errors.New("in use")
	}
	f.claimed[addr.Addr()] = true
	return nil
}

func (f *fake) Free(_ context.Context, addr netip.Addr) error {
	delete(f.claimed, addr)
	return nil
}

func (f *fake) Connect(_ context.Context, e Endpoint) (net.HardwareAddr, error) {
	f.endpoints[e.ID] = e
	return net.HardwareAddr{0xde, 7, 0x51, 0xb5, 0x7a, 0x94}, nil
}

func (f *fake) Disconnect(_ context.Context, id string) error {
	delete(f.endpoints, id)
	return nil
}

func (*fake) Subnets6(context.Context) (all, standard netip.Prefix, err error) {
	return all, standard, errors.New("no IPv6")
}

func (*fake) Join(_ context.Context, j Join) (r Routing, err error) {
	if j.Multicast == driveropt.MulticastOn {
		r.Multicast = []netip.Prefix{netip.MustParsePrefix("224.0.0.0/4")}
	}
	return r, nil
}

func (*fake) NameOf(netip.Prefix) string             { return "" }
func (*fake) Deleted(string)                         {}
func (*fake) RequiresSelection() bool                { return false }
func (*fake) Postpone(context.Context, string) error { return nil }
func (*fake) Configured(string)                      {}
func (*fake) CallFailed(err error) error             { return err }

func (f *fake) Load(network string) driveropt.Options { return f.options[network] }

func (f *fake) Save(network string, o driveropt.Options) error {
	f.options[network] = o
	return nil
}

func (f *fake) Forget(network string) error {
	delete(f.options, network)
	return nil
}

// TestProtocol sends the requests of a Docker engine, as recorded in section 2 of docs/protocol/weavenet-docker.md.
func TestProtocol(t *testing.T) {
	f := newFake()
	h := Handler(f, f, slog.New(slog.DiscardHandler))
	const endpoint = `"NetworkID":"b407","EndpointID":"7c23e710a203"`
	const misplacedList = `{"Err":"unknown option \"overweave.allow-to\" would leave the container unrestricted; ` +
		`give the container the label overweave.allow-from or overweave.allow-to"}`
	for _, tt := range []struct {
		method, request string
		status          int
		want            string
	}{
		{"Plugin.Activate", ``, 200, `{"Implements":["NetworkDriver","IpamDriver"]}`},
		{"NetworkDriver.GetCapabilities", ``, 200, `{"Scope":"local"}`},
		{"IpamDriver.RequestPool", `{"AddressSpace":"weavelocal","Pool":"10.40.0.0/16","SubPool":"10.40.3.0/24","Options":{},"V6":false}`, 200,
			`{"PoolID":"weave-10.40.0.0/16-10.40.3.0/24","Pool":"10.40.0.0/16","Data":{"com.docker.network.gateway":"10.40.0.0/16"}}`},
		{"IpamDriver.RequestPool", `{}`, 200,
			`{"PoolID":"weave-10.32.0.0/16-10.32.0.0/16","Pool":"10.32.0.0/16","Data":{"com.docker.network.gateway":"10.32.0.0/16"}}`},
		{"IpamDriver.RequestPool", `{"V6":true}`, 500, `{"Err":"no IPv6"}`},
		{"IpamDriver.RequestPool", `{"Pool":"10.99.0.0/16"}`, 500, `{"Err":"10.99.0.0/16 is not in the overlay's address range 10.32.0.0/12; choose a --subnet within it"}`},
		{"IpamDriver.RequestPool", `{"Pool":"10.40.0.0/16","SubPool":"10.41.0.0/24"}`, 500, `{"Err":"--ip-range 10.41.0.0/24 is not in the subnet 10.40.0.0/16"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"weave-10.40.0.0/16-10.40.3.0/24","Address":"","Options":null}`, 200, `{"Address":"10.40.0.1/16"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"weave-10.40.0.0/16-10.40.0.0/16","Address":"10.40.0.7"}`, 200, `{"Address":"10.40.0.7/16"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"weave-10.40.0.0/16-10.40.0.0/16","Address":"10.40.0.7"}`, 500, `{"Err":"in use"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"weavepool","Address":""}`, 200, `{"Address":"10.40.0.2/16"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"other"}`, 500, `{"Err":"unknown address pool \"other\""}`},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"b407","Options":{"com.docker.network.enable_ipv6":false,"com.docker.network.generic":{"works.weave.multicast":""}},"IPv4Data":[{}]}`, 200, `{}`},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Interface":{"Address":"10.40.0.7/16","AddressIPv6":"","MacAddress":""}}`, 200,
			`{"Interface":{"Address":"","AddressIPv6":"","MacAddress":"de:07:51:b5:7a:94"}}`},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Interface":{"Address":"10.40.0.7/16","MacAddress":"0a:01:02:03:04:05"}}`, 200,
			`{"Interface":{"Address":"","AddressIPv6":"","MacAddress":""}}`},
		{"NetworkDriver.CreateEndpoint", `{"EndpointID":"../x","Interface":{"Address":"10.40.0.7/16"}}`, 500, `{"Err":"invalid endpoint ID \"../x\""}`},
		{"NetworkDriver.Join", `{` + endpoint + `,"SandboxKey":"/run/docker/netns/862e"}`, 200,
			`{"InterfaceName":{"SrcName":"vethwg7c23e710a","DstPrefix":"ethwe"},"StaticRoutes":[{"Destination":"224.0.0.0/4","RouteType":1}]}`},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Interface":{"Address":"10.40.0.7/16"},"Options":{"com.docker.network.endpoint.ifname":"eth0","works.weave.multicast":"false"}}`, 200,
			`{"Interface":{"Address":"","AddressIPv6":"","MacAddress":"de:07:51:b5:7a:94"}}`},
		{"NetworkDriver.Join", `{` + endpoint + `}`, 200, `{"InterfaceName":{"SrcName":"vethwg7c23e710a","DstPrefix":"eth","DstName":"eth0"}}`},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Options":{"works.weave.multicast":"maybe"}}`, 500,
			`{"Err":"unrecognized value \"maybe\" for option works.weave.multicast"}`},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Options":{"overweave.allow-to":"none"}}`, 500, misplacedList},
		{"NetworkDriver.CreateNetwork", `{"Options":{"com.docker.network.generic":{"overweave.allow-to":"none"}}}`, 500, misplacedList},
		{"NetworkDriver.CreateEndpoint", `{` + endpoint + `,"Options":{"overweave.router":"yes"}}`, 500,
			`{"Err":"option overweave.router: invalid value \"yes\" (valid: true, false)"}`},
		{"NetworkDriver.CreateNetwork", `{"Options":{"com.docker.network.generic":{"overweave.router":"true"}}}`, 500,
			`{"Err":"overweave.router is not an option of a network; pass --network name=NETWORK,driver-opt=overweave.router=VALUE to docker run"}`},
		{"IpamDriver.RequestPool", `{"Options":{"overweave.allow-to":"none"}}`, 500, misplacedList},
		{"NetworkDriver.EndpointOperInfo", `{` + endpoint + `}`, 200, `{"Value":{}}`},
		{"NetworkDriver.Leave", `{` + endpoint + `}`, 200, `{}`},
		{"NetworkDriver.DeleteEndpoint", `{` + endpoint + `}`, 200, `{}`},
		{"IpamDriver.ReleaseAddress", `{"PoolID":"weave-10.40.0.0/16-10.40.0.0/16","Address":"10.40.0.7"}`, 200, `{}`},
		{"IpamDriver.ReleaseAddress", `{"PoolID":"weave-10.40.0.0/16-10.40.0.0/16","Address":"10.40.0.0"}`, 200, `{}`},
		{"NetworkDriver.DeleteNetwork", `{"NetworkID":"b407"}`, 200, `{}`},
		{"NetworkDriver.CreateNetwork", `{`, 400, `{"Err":"invalid request: unexpected end of JSON input"}`},
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+tt.method, strings.NewReader(tt.request)))
		require.Equal(t, tt.status, w.Code, "%s %s: %s", tt.method, tt.request, w.Body)
		require.JSONEq(t, tt.want, w.Body.String(), tt.method)
	}
	require.Empty(t, f.endpoints)
	require.Empty(t, f.claimed)
	require.Empty(t, f.options)
}

// TestRelay calls the plugin while its daemon runs, and after it has ended.
func TestRelay(t *testing.T) {
	dir := labtest.TempDir(t)
	f := newFake()
	l, err := net.Listen("unix", filepath.Join(dir, "control"))
	require.NoError(t, err)
	daemon := &http.Server{Handler: http.StripPrefix(strings.TrimSuffix(Path, "/"), Handler(f, f, slog.New(slog.DiscardHandler)))}
	go func() { _ = daemon.Serve(l) }()

	r := Relay{Socket: filepath.Join(dir, "plugins", "p.sock"), Control: filepath.Join(dir, "control"), Version: "1"}
	ended := make(chan error, 1)
	start := func() error {
		go func() { ended <- r.Run(t.Context()) }()
		return nil
	}
	require.NoError(t, r.Start(t.Context(), start))
	require.NoError(t, r.Start(t.Context(), func() error { return errors.New("it runs already") }))
	call := func(method, body string) (int, string) {
		answer, err := send(t.Context(), r.Socket, http.MethodPost, "/"+method, []byte(body))
		require.NoError(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return answer.StatusCode, strings.TrimSpace(string(text))
	}
	status, text := call("IpamDriver.RequestAddress", `{"PoolID":"weavepool"}`)
	require.Equal(t, http.StatusOK, status, text)
	require.JSONEq(t, `{"Address":"10.40.0.1/16"}`, text)
	status, text = call("NetworkDriver.ProgramExternalConnectivity", `{}`)
	require.Equal(t, http.StatusNotFound, status, text)
	require.NoError(t, daemon.Close())
	status, text = call("NetworkDriver.RevokeExternalConnectivity", `{}`)
	require.Equal(t, http.StatusNotFound, status, text)
	for _, method := range []string{"Plugin.Activate", "NetworkDriver.Leave", "NetworkDriver.EndpointOperInfo", "NetworkDriver.DeleteNetwork", "IpamDriver.ReleaseAddress"} {
		status, text := call(method, `{}`)
		require.Equal(t, http.StatusOK, status, text)
	}

	r.Version = "2" // a daemon after an upgrade replaces the relay
	require.NoError(t, r.Start(t.Context(), start))
	require.NoError(t, <-ended)
	require.NoError(t, Relay{Socket: r.Socket, Control: "/other"}.End(t.Context()))
	require.Empty(t, ended, "it serves another daemon")
	require.NoError(t, r.End(t.Context()))
	require.NoError(t, <-ended)
	require.NoFileExists(t, r.Socket)
}

// FuzzPool checks that the ID of a pool has one meaning.
func FuzzPool(f *testing.F) {
	f.Add("weave-10.40.0.0/16-10.40.3.0/24")
	f.Add("weavepool")
	d := &driver{net: newFake()}
	f.Fuzz(func(t *testing.T, id string) {
		p, err := d.parsePool(id)
		if err != nil {
			return
		}
		again, err := d.parsePool(p.String())
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}

func TestRelayKeepsForeignSocket(t *testing.T) {
	r := Relay{Socket: filepath.Join(labtest.TempDir(t), "p.sock")}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	require.NoError(t, r.Start(ctx, func() error { go func() { ended <- r.Run(ctx) }(); return nil }))
	require.NoError(t, os.Remove(r.Socket))
	successor, err := net.Listen("unix", r.Socket)
	require.NoError(t, err)
	defer successor.Close()
	stop()
	require.NoError(t, <-ended)
	require.FileExists(t, r.Socket)
}

// TestRejectedPool repeats a request as Docker does while the pool overlaps a route.
func TestRejectedPool(t *testing.T) {
	d := &driver{net: newFake()}
	for range maxOffers {
		_, err := d.requestPool(t.Context(), poolRequest{})
		require.NoError(t, err)
	}
	_, err := d.requestPool(t.Context(), poolRequest{})
	require.ErrorContains(t, err, "pass --subnet 10.32.0.0/16")
	_, err = d.requestPool(t.Context(), poolRequest{})
	require.NoError(t, err, "the next network starts afresh")
}
