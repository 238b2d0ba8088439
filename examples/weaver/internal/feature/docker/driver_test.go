package docker

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	dockernetwork "github.com/moby/moby/api/types/network"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A driverRig calls the drivers as Docker does. Nothing listens at the address of Docker's API at first.
type driverRig struct {
	*network
	t      *testing.T
	socket string
	routes http.Handler
}

// newDriverRig starts the drivers with the records that the daemon has stored so far.
func newDriverRig(t *testing.T, s Daemon) *driverRig {
	r := &driverRig{network: newNetwork(s), t: t, socket: filepath.Join(labtest.TempDir(t), "docker.sock")}
	options := loadNetworkOptions(s)
	watcher, err := engine.New(engine.Config{Host: "unix://" + r.socket, Networks: r.network, Options: options, Attachments: containers{s}, Services: containers{s}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = watcher.API().Close() })

	r.watcher = watcher
	r.access.watcher = watcher
	r.known = &knownNetworks{bus: s.Router(), fetch: watcher.ListNetworks, creating: map[string]creation{}}
	r.starter = newStarter(watcher, nil, nil, nil, s.Log())
	r.routes = plugin.Handler(r.network, options, s.Log())
	return r
}

// listen opens the socket of the API, without responding, as a starting Docker does.
func (r *driverRig) listen() net.Listener {
	l, err := net.Listen("unix", r.socket)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = l.Close() })
	return l
}

// serve responds for an engine that has some networks, and knows nothing else.
func (r *driverRig) serve(l net.Listener, networks ...dockernetwork.Summary) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		path := request.URL.Path
		i := slices.IndexFunc(networks, func(n dockernetwork.Summary) bool { return strings.HasSuffix(path, "/networks/"+n.ID) })
		switch {
		case i >= 0:
			_ = json.NewEncoder(w).Encode(networks[i])
		case strings.HasSuffix(path, "/networks"): // the daemon lists only its own driver
			_ = json.NewEncoder(w).Encode(slices.DeleteFunc(slices.Clone(networks), func(n dockernetwork.Summary) bool { return n.Driver != plugin.Name }))
		case !strings.HasSuffix(path, "/_ping"):
			http.NotFound(w, request)
		}
	})}
	go func() { _ = server.Serve(l) }()
	r.t.Cleanup(func() { _ = server.Close() })
}

// driverAnswer has the fields of all responses that the tests read.
type driverAnswer struct {
	Err, PoolID, Pool string
	Data              map[string]string
	Address           netip.Prefix
}

func (r *driverRig) call(method string, request map[string]any) (a driverAnswer, err error) {
	body, err := json.Marshal(request)
	require.NoError(r.t, err)
	w := httptest.NewRecorder()
	r.routes.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+method, bytes.NewReader(body)))

	text, _ := io.ReadAll(w.Body)
	require.NoError(r.t, json.Unmarshal(text, &a), string(text))
	if a.Err != "" {
		return a, errors.New(a.Err)
	}
	return a, nil
}

type optionMap = map[string]string

// create creates a Docker network, and returns the ID of its pool and its entry in Docker's list.
func (r *driverRig) create(id, subnet string, ipamOptions, options optionMap) (pool string, listed dockernetwork.Summary, err error) {
	a, err := r.call("IpamDriver.RequestPool", map[string]any{"Pool": subnet, "Options": ipamOptions})
	require.NoError(r.t, err)

	gateway := netip.MustParsePrefix(a.Data["com.docker.network.gateway"])
	_, err = r.call("NetworkDriver.CreateNetwork", map[string]any{
		"NetworkID": id,
		"Options":   map[string]any{"com.docker.network.generic": options},
		"IPv4Data":  []optionMap{{"Pool": a.Pool, "Gateway": gateway.String()}},
	})

	config := []dockernetwork.IPAMConfig{{Subnet: netip.MustParsePrefix(a.Pool), Gateway: gateway.Addr()}}
	listed.Network = dockernetwork.Network{ID: id, Name: id, Driver: plugin.Name, Options: options, IPAM: dockernetwork.IPAM{Options: ipamOptions, Config: config}}
	return a.PoolID, listed, err
}

// networkOf allocates an address from a pool, and returns the name of its isolated network.
func (r *driverRig) networkOf(pool string) (string, error) {
	a, err := r.call("IpamDriver.RequestAddress", map[string]any{"PoolID": pool})
	if err != nil {
		return "", err
	}
	joined, err := r.namedNetwork(plugin.Endpoint{Address: a.Address})
	return joined.Name, err
}

func TestNetworkSelection(t *testing.T) {
	const unisolated, subnet = "would not be isolated", "10.32.0.0/28"
	shared := optionMap{"default-network": "true"}
	named := func(name string) optionMap { return optionMap{"network": name} }

	r := newDriverRig(t, newServices(t, daemontest.NewHost(t), core.Config{}))
	for id, tt := range map[string]struct {
		weaveLaunch   bool
		subnet        string
		ipam, driver  optionMap
		want, refusal string
	}{
		"IPAM option":                 {ipam: named("a"), want: "a"},
		"driver option":               {driver: optionMap{"Network": " B"}, want: "b"},
		"both options":                {ipam: named("c"), driver: named("c"), want: "c"},
		"default":                     {driver: shared},
		"default with subnet":         {subnet: subnet, driver: shared},
		"no option":                   {refusal: unisolated},
		"no option with subnet":       {subnet: subnet, refusal: unisolated},
		"default turned off":          {driver: optionMap{"default-network": "false"}, refusal: unisolated},
		"misspelled option":           {driver: optionMap{"netwrok": "d"}, refusal: unisolated},
		"empty name":                  {driver: named(""), refusal: "is empty"},
		"driver option with subnet":   {subnet: subnet, driver: named("e"), refusal: "--ipam-opt network=e"},
		"different names":             {ipam: named("f"), driver: named("g"), refusal: "make them agree"},
		"isolated and default":        {ipam: named("h"), driver: shared, refusal: "make them agree"},
		"two driver options":          {driver: optionMap{"network": "i", "default-network": ""}, refusal: "remove one"},
		"weave launch":                {weaveLaunch: true},
		"weave launch, driver option": {weaveLaunch: true, driver: named("j"), refusal: unisolated},
		"weave launch, both options":  {weaveLaunch: true, ipam: named("k"), driver: named("k"), want: "k"},
	} {
		r.implicitDefault = tt.weaveLaunch
		pool, listed, err := r.create(id, tt.subnet, tt.ipam, tt.driver)
		if tt.refusal != "" {
			require.ErrorContains(t, err, tt.refusal, id)
			continue
		}
		require.NoError(t, err, id)

		name, err := r.networkOf(pool)
		require.NoError(t, err, id)
		require.Equal(t, tt.want, name, id)
		require.Equal(t, tt.want, engine.IsolatedNetwork(listed), id)

		portable := tt.weaveLaunch || tt.ipam != nil || tt.subnet != ""
		require.Equal(t, portable, strings.HasPrefix(pool, "weave-"), "%s: Weave Net understands %s", id, pool)
	}
}

// TestPoolForAnotherDriver makes the calls for a network such as macvlan, which never reaches our network driver.
func TestPoolForAnotherDriver(t *testing.T) {
	s := newServices(t, daemontest.NewHost(t), core.Config{})
	r := newDriverRig(t, s)
	a, err := r.call("IpamDriver.RequestPool", map[string]any{"Options": optionMap{"default-network": "true"}})
	require.NoError(t, err)
	require.Equal(t, s.Config().DefaultSubnet.String(), a.Pool)

	name, err := r.networkOf(a.PoolID)
	require.NoError(t, err)
	require.Empty(t, name)

	_, err = r.call("IpamDriver.RequestPool", map[string]any{"Options": optionMap{"default-network": "true", "network": "shop"}})
	require.ErrorContains(t, err, "remove one")
}

func TestExistingNetworksKeepTheirMeaning(t *testing.T) {
	r := newDriverRig(t, newServices(t, daemontest.NewHost(t), core.Config{}))
	for _, pool := range []string{"weavepool", "weave-10.32.0.0/28-10.32.0.0/28"} {
		name, err := r.networkOf(pool)
		require.NoError(t, err)
		require.Empty(t, name)
	}

	fromWeaveNet := dockernetwork.Summary{Network: dockernetwork.Network{Options: optionMap{"network": "ignored"}}}
	require.Empty(t, engine.IsolatedNetwork(fromWeaveNet))
}

func TestTicketLifetime(t *testing.T) {
	s := newServices(t, daemontest.NewHost(t), core.Config{})
	r := newDriverRig(t, s)
	pool, listed, err := r.create("shop_default", "", nil, optionMap{"network": "shop"})
	require.NoError(t, err)
	requireShop := func(r *driverRig, when string) {
		name, err := r.networkOf(pool)
		require.NoError(t, err, when)
		require.Equal(t, "shop", name, when)
	}
	requireShop(newDriverRig(t, s), "after a restart, without Docker's API")

	_, err = r.call("IpamDriver.ReleaseAddress", map[string]any{"PoolID": pool, "Address": listed.IPAM.Config[0].Gateway})
	require.NoError(t, err)

	// Now the record is missing, as after a loss of the daemon's state.
	r = newDriverRig(t, s)
	_, err = r.networkOf(pool)
	require.ErrorContains(t, err, postponedMark)
	r.serve(r.listen(), listed)
	requireShop(r, "when Docker responds")

	_, common, err := r.create("common", "", nil, optionMap{"default-network": ""})
	require.NoError(t, err)
	r.known, err = newKnownNetworks(s.Router())
	require.NoError(t, err)
	r.SetDockerNetworks([]dockernetwork.Summary{listed, common})
	requireShop(newDriverRig(t, s), "after Docker has listed its networks")
	require.Len(t, r.known.of(api.Attachment{Addresses: []netip.Prefix{s.Config().DefaultSubnet}}), 1)
}

func TestPostponeWithoutAPI(t *testing.T) {
	ours := dockernetwork.Summary{Network: dockernetwork.Network{ID: "ours", Driver: "other"}} // as with --plugin-mesh-socket
	engines := map[string]func(*driverRig){
		"wrong socket": func(*driverRig) {},
		"starting":     func(r *driverRig) { r.listen() },
		"running":      func(r *driverRig) { r.serve(r.listen(), ours) },
		"other engine": func(r *driverRig) { r.serve(r.listen()) },
	}

	for state, tt := range map[string]struct {
		history  func(*driverRig)
		optional bool
		starts   []string // with these engines
	}{
		"never reached": {history: func(*driverRig) {}, starts: []string{"running"}},
		"reached": {
			history: func(r *driverRig) { r.ContainersListed(nil) },
			starts:  []string{"running", "starting", "other engine"}, // TestOtherEngine covers the next step
		},
		"reached by 0.9": {
			history: func(r *driverRig) { require.NoError(t, r.SetDataRoot("/var/lib/docker")) },
			starts:  []string{"running", "starting", "other engine"},
		},
		"opted out": {history: func(*driverRig) {}, optional: true, starts: []string{"running", "starting", "other engine", "wrong socket"}},
		"opted out with labels": {
			history:  func(r *driverRig) { r.ContainerCreated(optionMap{accesslabel.From: "none"}) },
			optional: true,
			starts:   []string{"running"},
		},
	} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			s := newServices(t, daemontest.NewHost(t), core.Config{})
			previous := newDriverRig(t, s)
			previous.starter = nil
			tt.history(previous)

			var starts []string
			for name, setUp := range engines {
				r := newDriverRig(t, s)
				r.optionalAPI = tt.optional
				setUp(r)
				if err := r.Postpone(t.Context(), ours.ID); err != nil {
					require.Regexp(t, postponedMark+".*"+r.socket+".*--docker-api", err.Error())
				} else {
					starts = append(starts, name)
				}
			}
			require.ElementsMatch(t, tt.starts, starts)
		})
	}
}

// TestOtherEngine gives a daemon that has reached Docker before the socket of an engine without the container.
func TestOtherEngine(t *testing.T) {
	r := newDriverRig(t, newServices(t, daemontest.NewHost(t), core.Config{}))
	r.access.ContainersListed(nil)
	r.serve(r.listen())

	_, err := r.Join(t.Context(), plugin.Join{Network: "ours", Endpoint: "0123456789ab"})
	require.ErrorIs(t, err, errOtherEngine)
}
