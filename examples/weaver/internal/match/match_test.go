package match

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
)

func TestAttachments(t *testing.T) {
	const docker = "0123456789abcdef0123456789abcdef"
	addr := netip.MustParsePrefix("10.32.0.1/12")
	report := api.Report{
		DNS: &api.DNSStatus{Domain: "example.test.", Entries: []dns.Entry{{Hostname: "alias.example.test.", Addr: addr.Addr()}}},
		Attachments: []api.Attachment{
			{ID: "c1", Names: []string{"web"}, Addresses: []netip.Prefix{addr}, NetNS: "/proc/self/ns/net"},
			{ID: "c2", Names: []string{"web.shop.example.test", "c1.shop.example.test"}, Network: "shop"},
			{ID: docker},
			{ID: docker + "/ethwe1", Network: "shop"},
			{ID: "cni:pods/fedcba9876543210/eth0", Pod: &api.Pod{Namespace: "blog", Name: "db-0"}},
		},
	}
	pod := report.Attachments[4].ID
	for text, want := range map[string]string{
		"c1": "c1", "10.32.0.1": "c1", "alias": "c1", "Web.Example.Test.": "c1",
		"web": "c1 c2", "web.shop": "c2", "c2.shop": "c2", "c2.shop.example.test": "c2",
		docker: docker, docker[:8]: docker + " " + docker + "/ethwe1", docker[:8] + ".shop": docker + "/ethwe1",
		"db-0": pod, "blog/db-0": pod, "fedcba98": pod,
		"": "", ".": "", "we": "", docker[:7]: "", "shop/db-0": "", "c2.blog": "",
		"web.nonsense": "", "web.shop.nonsense": "", "c2.shop.nonsense": "", "web.weave.local": "",
	} {
		var ids []string
		for _, att := range Attachments(report, text) {
			ids = append(ids, att.ID)
		}
		require.Equal(t, want, strings.Join(ids, " "), text)
	}
	require.Empty(t, ForPeer(report, "/proc/self/ns/net"))

	_, err := Container(report, "web")
	require.ErrorContains(t, err, "specify one of c1, c2")
	_, err = Container(report, "web.nonsense")
	require.ErrorIs(t, err, api.ErrNotAttached)
}
