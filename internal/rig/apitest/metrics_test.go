package apitest

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/metrics"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
)

// populate gives every slice of structs in v one element.
func populate(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			populate(field)
		}
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		populate(v.Index(0))
	}
}

// TestMetrics checks that the status of every engine yields distinct series of the right kind.
func TestMetrics(t *testing.T) {
	var status struct {
		Mesh   mesh.Status
		Map    gossip.MapStatus
		IPAM   ipam.Status
		DNS    dns.Status
		Server dnsserver.Status
		Switch vswitch.SwitchStatus
		Sleeve sleeve.Status
		Fastdp snapshot.Datapath
		ESP    snapshot.Encryption
	}
	populate(reflect.ValueOf(&status).Elem())
	samples, names := metrics.Read("", status), map[string]bool{}
	for _, s := range samples {
		require.False(t, names[s.Name], "%s is ambiguous", s.Name)
		names[s.Name] = true
	}
	for name := range strings.FieldsSeq(`
		mesh_peers_len mesh_channels_sent_bytes_total mesh_connections_rtt_seconds mesh_connections_link_sent_frames_total
		map_keys ipam_free_ips ipam_range_num_ips ipam_commits_total dns_live server_queries_total switch_port_errors_total
		sleeve_unknown_link_total fastdp_kernel_flows fastdp_kernel_missed_total fastdp_readers_stats_overruns_total
		esp_repaired_total esp_tunnels_sent_total`) {
		require.Contains(t, names, name)
	}
}
